"""Replicated objects that are ready to use. Pass them to `Node(..., objects=[...])` and `Client(..., objects=[...])`."""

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
    "Run",
    "Set",
    "Task",
    "Versioned",
]
