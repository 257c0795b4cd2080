"""State machine of claims: a delivery counts only if its worker has received the job.

A queue gives a job to a waiting worker, which may have died or given up since it asked. Claims are a
separate object because earlier releases do not know them (`version_numbers`).
"""

from msgspec.structs import replace

from ...state.methods.method import command
from ..declaring.replicated import Replicated
from ..store.containers.backlog import Backlog
from .dead_letters import DeadLetters
from .queues import Job


class Claims(Replicated):
    """The claims of one queue.

    unclaimed: the leases of workers that had to wait, and have not claimed a job yet.
    is_used: whether a command has changed the queue. It is a part of the stored state.
    """

    __totora_builtin__ = True

    unclaimed: Backlog[int, None]
    is_used: bool

    def __init__(self, letters: DeadLetters, name: str | None = None) -> None:
        self.letters, self.queue = letters, letters.queue
        self.queue.claims = self
        self._declined: int | None = None
        super().__init__(name)

    @command
    def take(self, ttl_ns: int, deliveries_max: int | None) -> tuple[int, Job | None]:
        """Take a job like `DeadLetters.take`. A worker that has to wait must `claim` its job before it begins."""
        if deliveries_max is None:
            lease, job = self.queue.take.direct(ttl_ns)
        else:
            lease, job = self.letters.take.direct(ttl_ns, deliveries_max)
        self.is_used = True
        if job is None:
            self.unclaimed[lease] = None
        return lease, job

    @command
    def claim(self, lease: int) -> bool:
        """Confirm that the worker has received the job of this lease. Returns False if the lease has none."""
        if lease not in self.queue.taken:
            return False
        self.unclaimed.pop(lease, None)
        return True

    @command
    def decline(self, lease: int) -> bool:
        """End the lease of a caller that has given up, and do not count its job. Returns False if it had ended."""
        self.is_used, self._declined = True, lease
        try:
            return self.queue.leases.end.direct(lease)
        finally:
            self._declined = None

    def ended(self, lease: int, job: int | None) -> bool:
        """Handle the end of a lease. If its worker has declined the job or not received it, undo the delivery and return
        True, unless that has happened too often.
        """
        was_received = lease not in self.unclaimed
        self.unclaimed.pop(lease, None)
        if job is None or (was_received and lease != self._declined):
            return False
        jobs, endings = self.queue.jobs, self.queue.endings
        if endings is not None and not endings.excuse(job, lease, was_received=was_received):
            return False
        jobs[job] = replace(jobs[job], deliveries=jobs[job].deliveries - 1)
        return True
