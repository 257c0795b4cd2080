"""Applies the log to objects.

- `applier`: an applier that also stores effects, and shares the state with queries and tasks in threads.
- `batches`: stores the leader's effects.
- `local`: the state machine of a node, if it consists of replicated objects.
- `queries`: gives a thread to the queries of replicated objects that may be slow.
- `state`: saves and restores replicated objects.
- `stored_values`: finds the stored values that this program rejects or changes when it decodes them.
- `timekeeping`: the time and the version of replicated objects.
"""
