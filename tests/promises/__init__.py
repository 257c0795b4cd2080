"""Runs the promises of the manual for every kind of state.

- `kinds`: the columns of the table. To add a kind of state, add its program to `KINDS`.
- `test_promises`: the rows. A cell passes, or its row names the reason why it does not apply. Each row begins on a new
  cluster. The procedures of operators also run on one that has had a migration, snapshots and restarts.
- `outcomes`: judges how a run with restarts and edits has ended.
- `test_outages`: stories in which a crashed cluster returns edited, while a member stays down.
- `test_restarts`: generated restarts of the whole cluster, with and without an edit of the program.
- `test_growth`: whatever grows with repeated events has a named limit. `growth` is its program, with real nodes.
- `test_waiting`: a table of the ways to wait, which are in `waits`. `test_waiting_limits` has its corner cases.
- `test_wrong_host`: a table of the mistakes in the set-up of one host.
- `test_correct_hosts`: hosts that differ from the others during a deploy, and must still be served.
- `test_missing_machine`: voters without a state machine, by mistake and while a log gets its first one.
- `shops`: the programs of these three files.
- `test_leadership_rules`: a table of the pairs of rules that move the leadership.
- `site`: the simulated cluster on which a cell runs.
"""
