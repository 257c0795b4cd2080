"""Supervises code of users that may be slow, never end, or end its process, and queues the calls that wait for it.

- `attempts`: finds a call that ends the process or the leadership of its node, because that leaves nothing in the log.
- `naming`: logs a call of the user while it runs, because it may never end.
- `scope`: how code in a supervised thread learns that it was abandoned.
- `supervisor`: runs code of the user in a thread, and times, names and abandons it.

A call is *abandoned* if its outcome is no longer needed. Its *place* is the line of code that its thread executes.
"""
