"""State machine of a job queue. Each job is given to one worker. If the worker fails, the next free worker gets the job before
any new one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from ...errors import NotYet
from ...wire.value_forms import Form
from ..replicated import command, query
from .leases import LeaseHolder

if TYPE_CHECKING:
    from .dead_letters import DeadLetters

__all__ = ["Job", "Jobs", "Queue"]


class Job(msgspec.Struct, frozen=True, array_like=True):
    """A job in a queue.

    deliveries: the number of times it was given to a worker, including the current one.
    """

    id: int
    value: bytes
    deliveries: int = 0


class Jobs(msgspec.Struct, frozen=True, array_like=True):
    """The number of jobs in a queue.

    waiting: jobs that no worker has.
    taken: jobs that workers have.
    """

    waiting: int
    taken: int


class Queue(LeaseHolder):
    """A job queue whose values are bytes. `totora.objects.Queue` converts them to and from a type. A job stays in the queue until
    a worker calls `done`, or it becomes a dead letter.

    dead_letters: the object that gets jobs which failed too often; None: such jobs are delivered again without limit.
    jobs: all jobs by ID.
    ready: the new jobs.
    returned: the jobs that a worker has given back or failed to finish. They are delivered first.
    taken: the job of each worker, by lease.
    workers: the leases of workers that wait for a job.
    last: the ID of the latest job.
    """

    value_form = Form(0)
    """The encoded form of the values, see `Form`; 0: unknown."""

    jobs: dict[int, Job]
    ready: dict[int, None]
    returned: dict[int, None]
    taken: dict[int, int]
    workers: dict[int, None]
    last: int

    def __init__(self, name: str | None = None) -> None:
        self.dead_letters: DeadLetters | None = None
        super().__init__(name)

    @command
    def put(self, value: bytes) -> int:
        """Add a job at the end of the queue. Returns its ID."""
        self.last += 1
        self.add(Job(self.last, value))
        return self.last

    def add(self, job: Job) -> None:
        """Add a job with an existing ID at the end of the queue."""
        self.jobs[job.id] = job
        self.ready[job.id] = None
        self._deal()

    @command
    def take(self, ttl_ns: int, wait: bool = True) -> tuple[int, Job | None]:
        """Take a job. Returns a lease and the job. If there is no job, the worker waits for one, and the job is None.

        wait: whether to wait for a job. If False and there is none, the lease is 0.
        """
        if not wait and not self.ready and not self.returned:
            return 0, None
        lease = self.leases.grant(ttl_ns)
        self.workers[lease] = None
        self._deal()
        return lease, self._job_of(lease)

    @command
    def done(self, lease: int) -> bool:
        """Delete the job of this lease, because it is done. Returns False if the lease has ended. Then another worker gets the
        job.
        """
        job = self.taken.pop(lease, None)
        if job is None:
            return False
        del self.jobs[job]
        return self.leases.end.direct(lease)

    def skip_numbers(self, next_number: int) -> None:
        """Continue with higher job IDs."""
        self.last = max(self.last, next_number - 1)

    def lease_ended(self, lease: int) -> None:
        self.workers.pop(lease, None)
        job = self.taken.pop(lease, None)
        if self.dead_letters is not None and self.dead_letters.ended(lease, job):
            return
        if job is not None:
            self.returned[job] = None
            self._deal()

    def _deal(self) -> None:
        """Give jobs to waiting workers, in the order in which the workers arrived."""
        while self.workers and (jobs := self.returned or self.ready):
            job, lease = next(iter(jobs)), next(iter(self.workers))
            del jobs[job], self.workers[lease]
            self.taken[lease] = job
            known = self.jobs[job]
            self.jobs[job] = Job(job, known.value, known.deliveries + 1)

    def _job_of(self, lease: int) -> Job | None:
        job = self.taken.get(lease)
        return None if job is None else self.jobs[job]

    @query
    def job_of(self, lease: int) -> Job | None:
        """The job of a lease; None: the lease has ended. Raises NotYet while there is no job for it."""
        if lease in self.workers:
            raise NotYet("there is no job")
        return self._job_of(lease)

    @query
    def count(self) -> Jobs:
        """The number of jobs that wait, and of jobs that workers have."""
        return Jobs(len(self.ready) + len(self.returned), len(self.taken))
