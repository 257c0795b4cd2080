"""Transactional and plain classes, which build on the layer of state machines.

- `caller`: connects replicated objects to the node or client through which a program calls them.
- `declaring`: the base classes of replicated objects, and what their methods use.
- `effects`: commands run once: the leader executes a call and records its effects, and every node applies those.
- `node`: runs replicated objects in a node.
- `objects`: combines replicated objects into one state machine.
- `offline`: reads and creates the data of objects without a node.
- `plain`: what only execution on every node needs: plain classes, and their conversion to transactional ones.
- `plugin`: the entry points by which the lower layers reach this package.
- `program`: all objects of one release together: their calls, their catalog, and the version in force.
- `ready_made`: the state machines behind `totora.objects`.
- `saving`: saves and restores a whole program.
- `schema`: reads stored values with the types of another release.
- `snapshots`: snapshots and checksums of replicated objects.
- `store`: the replicated data as bytes, and the changes that the log makes to it.
- `transactions`: what one call has read and written, until it commits.
- `values`: encodes and checks single values of the user's types.

Begin with `store.changes`, `store.database`, `transactions.transaction`, `declaring.tables.store`, `effects.recorder`,
`effects.applying` and `node.execution.executor`, in this order.

Words:

* A *change* is one thing that a command does to the state. The *effects* of a call are its changes and its outcome.
* A *replica* is one replicated object in this process. "totora's own objects" are the ready-made ones, such as queues
  and timers.
* A *place* is an attribute of a transactional object, under the name with which it is stored.
* The *owner* of a change is the name of an object. The owner of a transaction is the `Metadata` of the called object.
* Code is *short* if it is proven to take little time. A type or value is *passive* if its use runs no code of the user.
* The *rules* of an entry are its feature level (`totora.rules`). `program` explains the words for releases and their
  types, such as *catalog*, *agreed* and *lacked*.

Invariants:

* Code of a transactional class or its records runs on the event loop only if it is short, apart from the exceptions in
  docs/appendix/design/execution.md.
* A call is understood completely, or not executed (`schema.matching`).
* A result that is used without `await` and a lost change are reported (`raft.api.pending`,
  `transactions.lost_changes`).
* Code for execution at the leader does not import `plain`, and its transaction tests no rule. The contracts are in
  tools/import-contracts.toml.
"""
