"""`Batteries`: the objects that `totora serve` provides."""

from collections.abc import Sequence
from typing import Final

from ..classes.declaring.replicated import Replicated
from .barriers import Barriers
from .collections import Dict
from .locks import Locks
from .queues import Queue


class Batteries:
    """The dictionary, locks, job queue and barriers of a cluster that was started with `totora serve`.

    Pass it to a client: `Client(nodes, objects=[batteries := Batteries()])`.

    kv: a dictionary with text keys and text values.
    locks: locks by name.
    jobs: a queue of text.
    barriers: barriers by name.
    """

    __totora_wraps_objects__ = True

    def __init__(self) -> None:
        self.kv: Final = Dict(str, "kv")
        self.locks: Final = Locks("locks")
        self.jobs: Final = Queue(str, "jobs")
        self.barriers: Final = Barriers("barriers")

    @property
    def replicated(self) -> Sequence[Replicated]:
        """Internal: the replicated objects behind the dictionary, the locks, the queue and the barriers."""
        handles = (self.kv, self.locks, self.jobs, self.barriers)
        return [replica for handle in handles for replica in handle.replicated]
