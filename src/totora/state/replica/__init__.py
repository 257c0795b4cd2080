"""Saves and restores the state of a node, compares it with the other replicas, and repairs it.

- `accepted`: remembers which other results an operator has accepted, because each start may execute them again.
- `audit_keeper`: makes a quarantine, a reported difference and the rejection of snapshots durable.
- `backup_state`: provides the state that a backup has beside its snapshot and its log.
- `catching_up`: keeps the log that other voters lack, while this node may not send them its snapshots.
- `checkpoints`: saves the state often, so that a later program does not execute the commands of this one.
- `checksum_writer`: appends the checksum entries of this node to the log while it leads.
- `comparing`: compares the results and the state of this node with the checksum entries in the log.
- `context`: what the parts that save, compare and repair the state of a node have in common.
- `divergence`: turns comparisons and reports into what this node may do, and whether it needs another state.
- `full_comparison`: lets a leader find out that every member has its results and its state, before a version rises.
- `majority_judge`: how the state of this node stands among those of the running members.
- `provenance`: knows whether the state of this node is a copy, and whether a change may explain a difference.
- `repair`: owns all repairs of a node.
- `replaced`: the files with the states that repairs have replaced.
- `replay`: reaches the state of a checkpoint by executing the log, because the file may not contain all data.
- `replay_judge`: whether a replay of this node has the acknowledged outcome.
- `replica`: runs the checkpoints, the checksum entries and the auditor of a node, from its start to its stop.
- `reports`: what the members know about their states.
- `rights`: what a node may do with its state.
- `saver`: writes the state to a snapshot or a checkpoint, one at a time.
- `skipped`: compares a replay with the newest checkpoint, which this program cannot restore.
- `snapshot_trial`: finds out whether a replay with other snapshot bytes than the leader's has another state too.
- `verdict`: which replica is right if they differ, and whose state may replace another one.

A *replica* is the whole state of one node. Its *origin* is the saved state with which the node starts.

These words describe a state that may be wrong. `rights` says what a node may do with it.

- *unchecked*: a replay that is not compared yet.
- *unconfirmed*: a replay or a copy that no evidence shows to be right or wrong. Data on disk has a *replay flag* then.
- *contradicted*: a replay that differs from a checksum entry.
- *disputed*: members differ, and no majority agrees.
- *outvoted*: a majority has another state. The node is *quarantined* as soon as a restart would know that.
- *halted*: the node cannot repeat a record of a leader, or restore its snapshot. It is then *unusable*, which is the status
  of any node whose release cannot use its state.

A node's state is replaced when the leader sends a snapshot because the node lags, when an operator asks, or when its replay is
contradicted or stays unconfirmed (`Auditor.need`). Unless the operator names the source, a contradicted or outvoted state gives
way only to one that two members hold, or to one original if a change of the program or of SQLite explains the difference; an
unconfirmed one gives way to the most original member (`verdict.choose_sources`). Only `repair` carries that out, and it first
saves the former state in a file (`replaced`).

A version rises only after all members have confirmed a new comparison. Only an operator removes the record of a
difference.
"""
