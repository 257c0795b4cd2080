"""The operations of simulated clients, and the checks of their results. Those for classes are in `sim.classes`.

- `flood`: a lasting overload of a stored machine, during faults of the network and the disks.
- `key_value`: the reference state machine of the simulator: a small key-value store.
- `kv`: a simulated workload for the reference state machine.
- `lasting`: steady writes, during which one node has one fault that does not end.
- `leader_jobs`: a job on the leader writes through `Leading`, while faults move the leadership.
- `load`: keeps the state machine of the leader busy for a long period, with commands that take simulated time.
- `log`: a simulated workload of appends, conditional appends and range reads, with checks of all responses.
- `sqlite_methods`: SQLite commands that only the leader executes, with random values and edited bodies.
- `sqlite_overload`: SQLite commands that are slow, endless or too many, and write to virtual tables.
- `sqlite_reports`: slow SQLite queries during commands, migrations, restores and changes of the leader.
- `stored`: clients of a journal that keeps its lines in a file, and the checks of stored machines.
- `stored_edits`: edits the code of a stored machine between restarts, joins, rebuilds and restores.
"""
