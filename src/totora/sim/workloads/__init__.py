"""The operations of simulated clients, and the checks of their results.

- `accounts`: a simulated workload for transactions that fail at any point.
- `callers`: the set-up and the clients that the workloads for transactional classes share.
- `dictionary`: a simulated workload for a replicated dictionary.
- `holding`: a simulated workload for locks, queues and barriers.
- `key_value`: the reference state machine of the simulator: a small key-value store.
- `kv`: a simulated workload for the reference state machine.
- `lasting`: steady writes, during which one node has one fault that does not end.
- `load`: keeps the state machine of the leader busy for a long period, with commands that take simulated time.
- `log`: a simulated workload of appends, conditional appends and range reads, with checks of all responses.
- `names`: a simulated workload for indexes: people who compete for a few unique names.
- `overload`: a simulated workload with slow commands, and callers that retry or leave.
- `receipts`: a simulated workload for commands that only the leader executes.
- `reports`: a simulated workload for slow queries.
- `sqlite_methods`: SQLite commands that only the leader executes, with random values and edited bodies.
- `sqlite_overload`: SQLite commands that are slow, endless or too many, and write to virtual tables.
- `sqlite_reports`: slow SQLite queries during commands, migrations, restores and changes of the leader.
- `stored`: clients of a journal that keeps its lines in a file, and the checks of stored machines.
- `stored_edits`: edits the code of a stored machine between restarts, joins, rebuilds and restores.
- `tally`: clients of a counter whose replicas can diverge, and the checks of quarantines and repairs.
- `timers`: a simulated workload for the time, IDs, timers, events and idempotency keys of commands.

An *order* is the argument of a command, which tells it what to do. A *model* predicts the state with plain values. A
*turn* is what a client does between two pauses.
"""
