"""Opens the data directory, and finds the state from which a node starts.

- `opening`: opens the data directory and the log of a node, or a log in memory.
- `restoring`: chooses the checkpoint or the snapshot from which a node starts, and restores it.
- `value_checks`: what the start of a node asks about values that are decoded only later.
"""
