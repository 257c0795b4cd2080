"""Histories of client operations, and the check that they are linearizable.

- `explanation`: finds the smallest part of a history that is not linearizable, to show the cause of the error.
- `linearizability`: checks whether a history is linearizable.
- `operations`: the format of client histories: operations on keys, with the times of their calls and returns.

A *configuration* is a state that the object may have, with the pending operations that have taken effect. An operation
is *optional* if its outcome is unknown. To *weaken* an operation is to remove a read, or to make a write optional.
"""
