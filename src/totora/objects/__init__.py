"""Replicated objects that are ready to use. Pass them to `Node(..., objects=[...])` and `Client(..., objects=[...])`.

- `acquiring`: gets a lock, a job or the like, and gives it back if its caller is gone by then.
- `barriers`: processes wait for each other.
- `batteries`: the objects that `totora serve` provides.
- `collections`: `Dict` and `Set`: a replicated dictionary and a replicated set, with values of one type.
- `events`: events that the commands of a user's object emit, for listeners in any process.
- `feed`: the one subscription of a node or client to the events of an object, which all its listeners share.
- `holding`: the leases of this process for locks, jobs and elections.
- `interruptions`: keeps an exception within totora's own code from leaving a lease renewed.
- `locks`: locks, semaphores and elections for all processes that use a cluster.
- `mirrors`: a copy of a part of a `Dict` in this process, which a task keeps up to date.
- `once`: runs a job once per period among all hosts.
- `paging`: reads items, such as jobs and holders, page by page.
- `queues`: a replicated job queue.
- `requests`: methods and iterators of objects such as `Dict` and `Queue`, for both asyncio tasks and threads.
- `values`: conversion of the values of dictionaries, sets and queues.

A *lease* is the right to a lock or job, which expires unless its process renews it. Its *handle* is the object that the
program gets for it, and its *owner* is the thread or task that took it.
"""

from ..classes.ready_made.locks import Holder
from ..classes.ready_made.plain import Counter
from ..classes.ready_made.queues import Jobs
from .barriers import Barriers
from .batteries import Batteries
from .collections import Change, Dict, Set, Versioned
from .holding import Held
from .locks import Election, Lock, Locks
from .mirrors import Mirror
from .once import Once, Run
from .queues import DeadLetter, DeadLetters, Queue, Task
from .requests import Request, Stream

__all__ = [
    "Barriers",
    "Batteries",
    "Change",
    "Counter",
    "DeadLetter",
    "DeadLetters",
    "Dict",
    "Election",
    "Held",
    "Holder",
    "Jobs",
    "Lock",
    "Locks",
    "Mirror",
    "Once",
    "Queue",
    "Request",
    "Run",
    "Set",
    "Stream",
    "Task",
    "Versioned",
]
