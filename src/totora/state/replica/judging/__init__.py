"""Decides from the evidence what a node may do with its state, and whether it needs a repair.

- `divergence`: turns comparisons and reports into what this node may do, and whether it needs another state.
- `doubt`: what the members' reports mean for a state in memory that an edited program has replayed.
- `doubt_keeper`: records that doubt, and logs its end.
- `environments`: keeps a node from executing new commands with another Python or SQLite than the other members.
- `majority_judge`: how the state of this node stands among those of the running members.
- `replay_judge`: whether a replay of this node has the acknowledged outcome.
- `rights`: what a node may do with its state.
"""
