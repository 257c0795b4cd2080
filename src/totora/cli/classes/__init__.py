"""The commands for transactional and plain classes, and for the ready-made objects. They get only fixes.

The commands that also serve a log or a state machine load their part from here with a lazy import.

- `failed_timers`: lists, retries and discards the timers whose commands have raised an error.
- `import_records`: writes the records of a file to a running cluster.
- `inspection`: decodes the state, the calls and the effects of objects for people.
- `kv`: keys and values in a cluster of `totora serve`.
- `lock`: runs a command under a lock, after an election, or once per period.
- `records`: what `totora call`, `totora export` and `totora import` are built from.
- `serve`: `totora serve` runs a node with keys, locks and jobs.
- `state`: prints the state of your objects, now or as it was after any entry.
- `timers`: lists and cancels pending timers.
- `undo`: returns the records that some entries have written to their former state.
"""
