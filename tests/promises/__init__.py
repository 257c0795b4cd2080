"""Runs the promises of the manual for every kind of state.

- `kinds`: the columns of the table. To add a kind of state, add its program to `KINDS`.
- `test_promises`: the rows. A cell passes, or its row names the reason why it does not apply. Each row begins on a new
  cluster. The procedures of operators also run on one that has had a migration, snapshots and restarts.
- `site`: the simulated cluster on which a cell runs.
"""
