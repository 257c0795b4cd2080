"""The replicated data as bytes, and the changes that the log makes to it. It knows no class of the user.

- `changes`: one thing that a command does to the state.
- `containers`: containers for large states.
- `database`: the rows and events of all transactional objects by their stored names, and their types.
- `effects`: what one call did at the leader, and how the log carries that.
- `equal_rows`: the attributes whose rows have the same bytes on all replicas.
- `history`: the positions of the latest events of a stream.
- `parts`: the rows of an attribute as parts of a snapshot, and the checksum of their bytes.
- `pieces`: splits a large encoded collection into pieces, so that memory never contains a decoded copy of all of it.
- `tasks`: a step that may run code of the user, which a node then keeps from its event loop.

A *piece* of effects is the share that one batch holds. A *row range* has all rows of an attribute between two keys. A
*part* of a snapshot is one of its byte strings. A *view* is the `StoredTable` through which an object of this release
reads one attribute. `classes.program` explains the words *catalog* and *agreed type*.
"""
