"""What only execution on every node needs: plain classes, and their conversion to transactional ones.

- `corrections`: what a snapshot records next to the values, because decoding alone would not restore it.
- `cycles`: values with cycles, such as a child that refers to its parent.
- `plain_values`: finds what encoding would lose of live values, such as shared objects, cycles and subclasses.
- `preparing`: calls `prepare()` after a restore, and keeps it from changing the stored state.
- `scan`: finds the values of a state that would be different after they were encoded and decoded.
- `transaction`: the transactions of entries that every node executes.
- `undo`: notices that other code has changed the state of an object, and puts it back.
- `unsaved`: detects attributes that commands change although no snapshot contains them.

A *plain* class keeps its state as live Python values instead of encoded rows. A *part* is one byte string of a
snapshot. A *tree* is a copy of a value with placeholders instead of its cycles, and a *link* says which object a
placeholder stands for. A *loss* is a value that a restore would change.
"""
