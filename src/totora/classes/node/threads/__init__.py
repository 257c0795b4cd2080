"""Runs the user's code in threads, so that it cannot block the event loop.

- `local_results`: decodes results for callers in the node's process.
- `local_values`: decodes stored values for callers in the node's process.
- `task_runner`: runs a `Task` on the event loop if its values are passive, and otherwise in a thread.

A value is *passive* if using it runs no code of the user. A thread is *abandoned* if nobody waits for its result any
more.
"""
