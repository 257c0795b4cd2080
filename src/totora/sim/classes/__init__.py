"""The workloads for transactional and plain classes, and for the ready-made objects. They get only fixes.

- `accounts`: a simulated workload for transactions that fail at any point.
- `callers`: the set-up and the clients that the workloads for transactional classes share.
- `dictionary`: a simulated workload for a replicated dictionary.
- `holding`: a simulated workload for locks, queues and barriers.
- `names`: a simulated workload for indexes: people who compete for a few unique names.
- `overload`: a simulated workload with slow commands, and callers that retry or leave.
- `receipts`: a simulated workload for commands that only the leader executes.
- `reports`: a simulated workload for slow queries.
- `tally`: clients of a counter whose replicas can diverge, and the checks of quarantines and repairs.
- `timers`: a simulated workload for the time, IDs, timers, events and idempotency keys of commands.

An *order* is the argument of a command, which tells it what to do. A *model* predicts the state with plain values. A
*turn* is what a client does between two pauses.
"""
