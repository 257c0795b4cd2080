"""State machine of a job queue. Each job is given to one worker. If the worker fails, the next free worker gets the job before
any new one, unless it has returned too often (`endings`).
"""

from typing import Protocol

import msgspec

from ...class_names import encoded_as
from ...raft.session.sorted_keys import SortedKeys
from ...schema.value_forms import Form
from ...state.machine.waking import not_yet
from ...state.methods.method import command, query
from ..declaring.metadata import object_name
from ..declaring.waiting import wake
from ..store.containers.backlog import Backlog
from ..store.containers.pages import page_of
from .leases import LeaseHolder


@encoded_as("totora.machines.builtin.queues:Job")
class Job(msgspec.Struct, frozen=True, array_like=True):
    """A job in a queue.

    deliveries: the number of times it was given to a worker, including the current one.
    """

    id: int
    value: bytes
    deliveries: int = 0


@encoded_as("totora.machines.builtin.queues:Jobs")
class Jobs(msgspec.Struct, frozen=True, array_like=True):
    """The number of jobs in a queue.

    waiting: jobs that a worker could take.
    taken: jobs that workers have.
    delayed: jobs whose delay has not passed, or that wait for a worker with another release.
    """

    waiting: int
    taken: int
    delayed: int = 0


class Extension(Protocol):
    """A separate object through which a later totora has added a feature to queues, such as dead letters."""

    def ended(self, lease: int, job: int | None) -> bool:
        """Handle the end of a lease, and return whether its job was affected. `job` is None if it had none."""
        ...


class History(Protocol):
    """Tracks how the deliveries of a queue's jobs have ended. `endings.Endings` implements this."""

    def excuse(self, job: int, lease: int, *, was_received: bool) -> bool: ...

    def lets_others_pass(self, job: int) -> bool: ...

    def last_error(self, job: int) -> tuple[str, int] | None: ...

    def job_left(self, job: int) -> None: ...


class Aside(Protocol):
    """Holds the jobs that wait for a worker with another release. `set_aside.SetAside` implements this."""

    def next_job(self) -> int | None: ...

    def deliver(self, id: int, lease: int) -> None: ...

    def lease_ended(self, lease: int) -> None: ...


class Queue(LeaseHolder):
    """A job queue whose values are bytes. `totora.objects.Queue` converts them to and from a type. A job stays in the queue until
    a worker calls `done`, or it becomes a dead letter.

    dead_letters: the object that gets jobs which failed too often; None: such jobs are delivered again without limit.
    claims: the object that undoes deliveries which no worker received; None: all deliveries count.
    endings: the object that limits how often a job returns to the front; None: it always does.
    set_aside: the object with the jobs that wait for another release; None: no job does.
    jobs: all jobs by ID.
    ready: the new jobs, and those that have returned too often.
    returned: the jobs that a worker has given back or failed to finish. They are delivered first.
    taken: the job of each worker, by lease.
    workers: the leases of workers that wait for a job.
    last: the ID of the latest job.
    """

    __totora_builtin__ = True

    value_form = Form(0)
    """Internal: the encoded forms that the jobs can have, or 0 if they are not known."""

    jobs: Backlog[int, Job]
    ready: Backlog[int, None]
    returned: Backlog[int, None]
    taken: Backlog[int, int]
    workers: Backlog[int, None]
    last: int

    def __init__(self, name: str | None = None) -> None:
        self.dead_letters: Extension | None = None
        self.claims: Extension | None = None
        self.endings: History | None = None
        self.set_aside: Aside | None = None
        super().__init__(name)

    def prepare(self) -> None:
        self._ids = SortedKeys(self.jobs)

    @property
    def fifos(self) -> tuple[Backlog[int, None], Backlog[int, None]]:
        """Internal: the jobs that wait, for metrics: `ready` and `returned`."""
        return self.ready, self.returned

    @command
    def put(self, value: bytes) -> int:
        """Add a job at the end of the queue. Returns its ID."""
        self.last += 1
        self.add(Job(self.last, value))
        return self.last

    def insert(self, job: Job, is_delayed: bool) -> None:
        """Internal: add a job to which a transaction has given the next ID, or a higher one."""
        if job.id in self.jobs:
            raise AssertionError(f"{object_name(self)} has a job {job.id} already, which would be lost")
        self.last = job.id
        (self.keep if is_delayed else self.add)(job)

    def add(self, job: Job) -> None:
        """Internal: add a job with an existing ID at the end of the queue."""
        self.keep(job)
        self.make_ready(job.id)

    def keep(self, job: Job) -> None:
        """Internal: add a job that no worker gets before `make_ready`."""
        self.jobs[job.id] = job
        self._ids.add(job.id)

    def make_ready(self, id: int) -> None:
        """Internal: put a job that neither waits nor is taken at the end of the queue."""
        self.ready[id] = None
        self._assign_jobs()

    def pop(self, id: int) -> Job:
        """Internal: remove and return a job that neither waits nor is taken."""
        if self.endings is not None:
            self.endings.job_left(id)
        self._ids.remove(id)
        return self.jobs.pop(id)

    @command
    def take(self, ttl_ns: int, wait: bool = True) -> tuple[int, Job | None]:
        """Take a job. Returns a lease and the job. If there is no job, the worker waits for one, and the job is None.

        wait: whether to wait for a job. If False and there is none, the lease is 0.
        """
        if self.set_aside is not None and (id := self.set_aside.next_job()) is not None:
            self.set_aside.deliver(id, lease := self.leases.grant(ttl_ns))
            return lease, self.jobs[id]
        if not wait and not self.ready and not self.returned:
            return 0, None
        lease = self.leases.grant(ttl_ns)
        self.workers[lease] = None
        self._assign_jobs()
        return lease, self._job_of(lease)

    @command
    def done(self, lease: int) -> bool:
        """Delete the job of this lease, because it is done. Returns False if the lease has ended. Then another worker gets the
        job.
        """
        job = self.taken.pop(lease, None)
        if job is None:
            return False
        self.pop(job)
        return self.leases.end.direct(lease)

    __totora_number__ = "last"
    """The name of the attribute that `skip_numbers` increases."""

    def skip_numbers(self, next_number: int) -> None:
        """Continue with higher job IDs."""
        self.last = max(self.last, next_number - 1)

    def lease_ended(self, lease: int) -> None:
        if lease in self.workers:
            del self.workers[lease]
            wake(self, lease)
        job = self.taken.pop(lease, None)
        if self.set_aside is not None:
            self.set_aside.lease_ended(lease)
        is_undone = self.claims is not None and self.claims.ended(lease, job)
        if self.dead_letters is not None and self.dead_letters.ended(lease, None if is_undone else job):
            return
        if job is not None:
            is_passed = self.endings is not None and self.endings.lets_others_pass(job)
            (self.ready if is_passed else self.returned)[job] = None
            self._assign_jobs()

    def _assign_jobs(self) -> None:
        """Give jobs to waiting workers, in the order in which the workers arrived."""
        while self.workers and (jobs := self.returned or self.ready):
            (job, _), (lease, _) = jobs.popleft(), self.workers.popleft()
            self.deliver(job, lease)

    def deliver(self, job: int, lease: int) -> None:
        """Internal: give a job that neither waits nor is taken to a worker that no longer waits."""
        self.taken[lease] = job
        wake(self, lease)
        known = self.jobs[job]
        self.jobs[job] = Job(job, known.value, known.deliveries + 1)

    def _job_of(self, lease: int) -> Job | None:
        job = self.taken.get(lease)
        return None if job is None else self.jobs[job]

    @query
    def job_of(self, lease: int) -> Job | None:
        """Return the job of a lease, or None if the lease has ended. Raises NotYet while it waits for a job."""
        if lease in self.workers:
            raise not_yet(self, "there is no job", key=lease)
        return self._job_of(lease)

    @query
    def page(self, after: int) -> tuple[Job, ...]:
        """Return the next jobs whose ID is higher than `after`, ordered by ID, including taken and delayed ones."""
        return tuple(page_of((self.jobs[id] for id in self._ids.after(after)), lambda job: len(job.value)))

    @query
    def count(self) -> Jobs:
        """Return the numbers of jobs that wait, that workers have, and that are delayed."""
        waiting = len(self.ready) + len(self.returned)
        return Jobs(waiting, len(self.taken), len(self.jobs) - waiting - len(self.taken))
