"""Supervises code of users that may be slow, never end, or end its process, and queues the calls that wait for it.

- `attempts`: finds a call that ends the process or the leadership of its node, because that leaves nothing in the log.
- `deadlines`: decides whether a call that has waited at the leader can still be answered in time.
- `early_refusals`: tells the sender of a waiting call that it is late, while there is still time to tell it.
- `naming`: logs a call of the user while it runs, because it may never end.
- `order`: chooses the proposals that the leader executes next.
- `scope`: how code in a supervised thread learns that it was abandoned.
- `supervisor`: runs code of the user in a thread, and times, names and abandons it.
- `usage`: which clients and commands have had the leader's time lately, for the status.
- `waiting`: counts the proposals that the leader has not appended yet, and keeps their retries.
- `wakeups`: calls a function again, in the next iteration of the event loop or after some time.
- `work`: a proposal that waits at the leader, with the effects of the calls that are executed so far.

A call is *abandoned* if its outcome is no longer needed. Its *place* is the line of code that its thread executes.
"""
