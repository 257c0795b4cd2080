"""State machine of the jobs that wait for a worker with another release (docs/appendix/design/stored-types.md).

They are a separate object because earlier releases do not know them (`version_numbers`).

A worker first asks for the types of the queue, to learn whether the unknown part is a default. A job counts as having the
defaults that its struct omits.

A worker gives a job back with the digest of its own type, and names that digest in later requests.
"""

from typing import Final

from msgspec.structs import replace

from ...raft.session.sorted_keys import SortedKeys
from ...state.methods.method import command, query
from ..declaring.replicated import Replicated
from ..store.containers.backlog import Backlog
from .claims import Claims
from .queues import Job

TYPES_MAX: Final = 64


class SetAside(Replicated):
    """The jobs of one queue that workers have given back because their release would ignore a part of them.

    Such a worker names its type of jobs from then on. Any other worker gets these jobs first. So nothing has to resume
    them, and they cost no entries meanwhile.

    jobs: the digests of the types that cannot read each job, by its ID.
    tried: those digests for the jobs that are taken again, by lease.
    readers: the digest of each worker that has named its type, by lease.
    types: the encoded schemas with which jobs may have been written, once there are several.
    is_used: whether a command has changed the queue. It is a part of the stored state.
    """

    __totora_builtin__ = True

    jobs: Backlog[int, tuple[bytes, ...]]
    tried: Backlog[int, tuple[bytes, ...]]
    readers: Backlog[int, bytes]
    types: list[bytes]
    is_used: bool

    def __init__(self, claims: Claims, name: str | None = None) -> None:
        self.claims, self.queue = claims, claims.queue
        self.queue.set_aside = self
        self._reader: bytes | None = None
        super().__init__(name)

    def prepare(self) -> None:
        self._groups: dict[tuple[bytes, ...], SortedKeys[int]] = {}
        for id, readers in self.jobs.items():
            self._groups.setdefault(readers, SortedKeys(())).add(id)

    @command
    def add(self, lease: int, reader: bytes) -> bool:
        """Set the job of this lease aside. Its delivery does not count. Returns False if the lease has ended."""
        queue = self.queue
        if (id := queue.taken.pop(lease, None)) is None:
            return False
        self.is_used = True
        queue.jobs[id] = replace(queue.jobs[id], deliveries=queue.jobs[id].deliveries - 1)
        readers = self.jobs[id] = tuple(sorted({*self.tried.get(lease, ())[1 - TYPES_MAX :], reader}))
        self._groups.setdefault(readers, SortedKeys(())).add(id)
        if worker := next((each for each in queue.workers if self.readers.get(each) not in readers), 0):
            del queue.workers[worker]
            self.deliver(id, worker)
        return queue.leases.end.direct(lease)

    @command
    def take(
        self, ttl_ns: int, deliveries_max: int | None, wait: bool, reader: bytes
    ) -> tuple[int, Job | None]:
        """Take a job like `Claims.take`, except one that a worker with the type digest `reader` has set aside."""
        self.is_used, self._reader = True, reader
        try:
            if wait:
                lease, job = self.claims.take.direct(ttl_ns, deliveries_max)
            elif deliveries_max is None:
                lease, job = self.queue.take.direct(ttl_ns, wait)
            else:
                lease, job = self.claims.letters.take.direct(ttl_ns, deliveries_max, wait)
        finally:
            self._reader = None
        if lease:
            self.readers[lease] = reader
        return lease, job

    @command
    def add_type(self, schema: bytes) -> None:
        """Record a type with which jobs may have been written.

        If it is new, the jobs that were set aside return to the queue. Workers then judge them again, because their
        unknown fields may just have the defaults of this type.
        """
        if schema not in self.types:
            self.types = [*self.types[1 - TYPES_MAX :], schema]
            self._groups.clear()
            while self.jobs:
                self.queue.make_ready(self.jobs.popleft()[0])

    @query
    def known_types(self) -> list[bytes]:
        return self.types

    def next_job(self) -> int | None:
        """Return the first job that the worker of the current command may be able to read."""
        if not self._groups:
            return None
        firsts = (ids.first() for readers, ids in self._groups.items() if self._reader not in readers)
        return min(filter(None, firsts), default=None)

    def deliver(self, id: int, lease: int) -> None:
        readers = self.tried[lease] = self.jobs.pop(id)
        self._groups[readers].remove(id)
        if self._groups[readers].first() is None:
            del self._groups[readers]
        self.queue.deliver(id, lease)

    def lease_ended(self, lease: int) -> None:
        if self.is_used:
            self.tried.pop(lease, None)
            self.readers.pop(lease, None)
