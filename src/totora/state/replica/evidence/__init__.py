"""Collects and records the evidence on whether a replica agrees with the others.

- `accepted`: remembers which other results an operator has accepted, because each start may execute them again.
- `audit_keeper`: makes a quarantine, a reported difference and the rejection of snapshots durable.
- `checksum_writer`: appends the checksum entries of this node to the log while it leads.
- `comparing`: compares the results and the state of this node with the checksum entries in the log.
- `logged_environments`: which Python and SQLite may execute each entry in the log.
- `provenance`: knows whether the state of this node is a copy, and whether a change may explain a difference.
- `reports`: what the members know about their states.
- `skipped`: compares a replay with the newest checkpoint, which this program cannot restore.
- `snapshot_trial`: finds out whether a replay with other snapshot bytes than the leader's has another state too.
"""
