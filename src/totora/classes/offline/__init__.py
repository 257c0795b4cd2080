"""Reads the data of objects without a node.

- `one_key`: selects the parts of a snapshot that are needed to show one key.
- `plugin`: the parts of `check_upgrade` that only replicated objects need.
- `state_at`: the state of your objects as it was after any entry of the log, for debugging.

A *part* is one byte string of a snapshot.
"""
