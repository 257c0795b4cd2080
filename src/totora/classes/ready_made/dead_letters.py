"""State machine of dead letters: jobs that a queue no longer delivers because they failed too often or were rejected.

Dead letters are a separate object because release 0.1.0 of totora does not know them (`version_numbers`).
"""

import msgspec

from ...class_names import encoded_as
from ...raft.session.sorted_keys import SortedKeys
from ...state.methods.method import command, query
from ..declaring.replicated import Replicated
from ..store.containers.backlog import Backlog
from ..store.containers.pages import page_of
from .queues import Job, Queue


@encoded_as("totora.machines.builtin.dead_letters:DeadLetter")
class DeadLetter(msgspec.Struct, frozen=True, array_like=True):
    """A job that is no longer delivered.

    deliveries: the number of times it was delivered to a worker.
    reason: why it became a dead letter.
    """

    id: int
    value: bytes
    deliveries: int
    reason: str


class DeadLetters(Replicated):
    """The dead letters of one queue.

    letters: the dead letters by job ID.
    limits: the maximum number of deliveries of a job, by the lease of its worker.
    """

    __totora_builtin__ = True

    letters: Backlog[int, DeadLetter]
    limits: Backlog[int, int]

    def __init__(self, queue: Queue, name: str | None = None) -> None:
        self.queue = queue
        queue.dead_letters = self
        super().__init__(name)

    def prepare(self) -> None:
        self._ids = SortedKeys(self.letters)

    @command
    def take(self, ttl_ns: int, deliveries_max: int, wait: bool = True) -> tuple[int, Job | None]:
        """Take a job like `Queue.take`. If the lease ends before the job is done, and the job was delivered `deliveries_max`
        times, it becomes a dead letter.
        """
        lease, job = self.queue.take.direct(ttl_ns, wait)
        if lease:
            self.limits[lease] = deliveries_max
        return lease, job

    @command
    def reject(self, lease: int, reason: str) -> bool:
        """Make the job of this lease a dead letter. Returns False if the lease has ended. Then another worker gets the job."""
        job = self.queue.taken.pop(lease, None)
        if job is None:
            return False
        self._set_aside(job, reason)
        return self.queue.leases.end.direct(lease)

    @command
    def requeue(self, id: int) -> bool:
        """Put the job at the end of the queue, with no deliveries. Returns whether it was a dead letter."""
        letter = self._pop(id)
        if letter is None:
            return False
        self.queue.add(Job(id, letter.value))
        return True

    @command
    def remove(self, id: int) -> bool:
        """Delete the job. Returns whether it was a dead letter."""
        return self._pop(id) is not None

    def _pop(self, id: int) -> DeadLetter | None:
        if id in self.letters:
            self._ids.remove(id)
        return self.letters.pop(id, None)

    def ended(self, lease: int, job: int | None) -> bool:
        """Handle the end of a lease. If its job has reached the maximum number of deliveries, make it a dead letter and return
        True.

        job: the job that was not done, or None if the lease had no job.
        """
        limit = self.limits.pop(lease, None)
        if job is None or limit is None or (deliveries := self.queue.jobs[job].deliveries) < limit:
            return False
        reason = f"delivered {deliveries} times and never done"
        if self.queue.endings is not None and (last := self.queue.endings.last_error(job)) is not None:
            error, delivery = last
            reason += (
                f"; last error: {error}"
                if delivery == deliveries
                else f"; last error, in delivery {delivery}: {error}"
            )
        self._set_aside(job, reason)
        return True

    def _set_aside(self, id: int, reason: str) -> None:
        job = self.queue.pop(id)
        self._ids.add(id)
        self.letters[id] = DeadLetter(id, job.value, job.deliveries, reason)

    @query
    def page(self, after: int) -> list[DeadLetter]:
        """Return the next dead letters whose job ID is higher than `after`, ordered by ID.

        The list is empty if there are no more.
        """
        letters = (self.letters[id] for id in self._ids.after(after))
        return list(page_of(letters, lambda letter: len(letter.value) + len(letter.reason)))

    @query
    def count(self) -> int:
        """Return the number of dead letters."""
        return len(self.letters)
