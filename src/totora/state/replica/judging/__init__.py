"""Decides from the evidence what a node may do with its state, and whether it needs a repair.

- `divergence`: turns comparisons and reports into what this node may do, and whether it needs another state.
- `doubt`: what the members' reports mean for a state in memory that an edited program has replayed.
- `doubt_keeper`: records that doubt, and logs its end.
- `environment_choice`: which Python and SQLite a leader puts in force for the next commands.
- `environments`: keeps a node from executing a command for which the log names another Python or SQLite.
- `majority_judge`: how the state of this node stands among those of the running members.
- `member_environments`: what a leader decides from the Python and SQLite that the members report.
- `replay_judge`: whether a replay of this node has the acknowledged outcome.
- `rights`: what a node may do with its state.
"""
