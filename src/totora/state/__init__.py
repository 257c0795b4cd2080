"""State machines on the log: how they are declared, applied, saved, compared and repaired.

- `apply`: executes committed entries and queries on the state machine.
- `determinism`: finds the use of clocks and random numbers in commands, for the simulator and for development.
- `execution`: queues and paces the calls that only the leader executes, for SQLite methods and transactional classes.
- `fingerprint`: computes a fingerprint of the user's program, to notice edits.
- `machine`: what a node needs for any state machine.
- `methods`: methods with `@command` and `@query`, whose calls become requests.
- `node`: connects a state machine to the node of a log.
- `observers`: the parts of a node that act after entries are applied.
- `replica`: saves and restores the state of a node, compares it with the other replicas, and repairs it.
- `stored`: the parts of a node that differ for a stored machine.
- `supervision`: supervises code of users that may be slow, never end, or end its process.

Words:

* A *custom* state machine is a user's class with `apply` and `query`. A *stored* machine keeps its own data on disk.
* The *effects* of a call are its changes and its result, which the leader puts in the log if it alone executes calls.
* The *age of the log* is the clock that all replicas share. They compute it from the times in the batches.
* A version is *in force* from the first batch that carries it.
"""
