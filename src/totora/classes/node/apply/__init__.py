"""Applies the log to objects.

- `applier`: an applier that also stores effects, and gives a thread to the steps that run the user's code.
- `batches`: stores the leader's effects.
- `local`: the state machine of a node, if it consists of replicated objects.
- `queries`: which queries of replicated objects get a thread, and what they read there.
- `state`: saves and restores replicated objects.
- `stored_values`: finds the stored values that this program rejects or changes when it decodes them.
- `timekeeping`: the time and the version of replicated objects.

The *effects* of a call are the changes and the outcome that the leader has recorded for it. The *catalog* is the log's
list of the program's objects, commands and types. An *agreed* type is the one that the log records for an attribute.
"""
