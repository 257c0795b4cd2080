"""Queues and paces the calls that only the leader executes, for SQLite methods and transactional classes.

- `deadlines`: decides whether a call that has waited at the leader can still be answered in time.
- `early_refusals`: tells the sender of a waiting call that it is late, while there is still time to tell it.
- `large_records`: a SQLite record that exceeds a batch, and has its steps in pieces.
- `order`: chooses the proposals that the leader executes next.
- `other_releases`: a call of another release is converted, sent to a node that understands it, or refused.
- `pacing`: lets a leader append much data in small steps, so that heartbeats and reads continue.
- `pieces`: the entries in which a leader appends effects before their calls.
- `releases`: which calls the other members understand, and when one of them should lead.
- `usage`: which clients and commands have had the leader's time lately, for the status.
- `waiting`: counts the proposals that the leader has not appended yet, and keeps their retries.
- `wakeups`: calls a function again, in the next iteration of the event loop or after some time.
- `work`: a proposal that waits at the leader, with the effects of the calls that are executed so far.

Words:

* A *turn* is the time for which the leader executes the calls of one client, before it serves the next.
* A *group* has the proposals that are chosen to be executed next. A *job* executes calls of a group.
* A *part* has the finished calls of a proposal, which are appended as one batch. Its *rest* has the other calls.
* A *record* has the statements of one SQLite transaction, which are its *steps*.
* A *piece* is an entry with a chunk of the data that the leader appends before its calls.
"""
