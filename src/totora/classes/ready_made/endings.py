"""State machine of the deliveries that have ended without the job being done, so that no job blocks its queue.

Endings are a separate object because earlier releases do not know them (`version_numbers`).
"""

from typing import Final

from ...rules import Rule
from ...state.methods.method import command
from ..declaring.replicated import Replicated
from ..store.containers.backlog import Backlog
from ..transactions.running import running_here
from .queues import Queue

RETURNS_MAX: Final = 5
"""How often workers may decline a job, or fail to receive it, before that counts as a delivery.

An unfinished job also returns to the front of its queue only this often, and then goes to the end.

A different number would change the effect of entries, and so needs a new feature level.
"""

ERROR_CHARS_MAX: Final = 1_024


class Endings(Replicated):
    """How the deliveries of the jobs in one queue have ended.

    returns: the number of endings that have counted as no delivery, by job.
    last_leases: the latest lease at the last of those endings, by job.
    errors: the last error that a worker has reported, and the number of that delivery, by job.
    is_used: whether the queue has depended on this object. It is a part of the stored state.
    """

    __totora_builtin__ = True

    returns: Backlog[int, int]
    last_leases: Backlog[int, int]
    errors: Backlog[int, tuple[str, int]]
    is_used: bool

    def __init__(self, queue: Queue, name: str | None = None) -> None:
        self.queue = queue
        queue.endings = self
        super().__init__(name)

    @command
    def report(self, lease: int, error: str) -> bool:
        """Record an error of the job of this lease, for its dead letter. Returns False if the lease has no job."""
        job = self.queue.taken.get(lease)
        if job is None:
            return False
        self.errors[job] = error[:ERROR_CHARS_MAX], self.queue.jobs[job].deliveries
        self.is_used = True
        return True

    def excuse(self, job: int, lease: int, *, was_received: bool) -> bool:
        """Record that a worker has declined a job or never received it, which should count as no delivery.

        Returns False if that has happened to the job too often, so that it does count.

        was_received: whether the worker has got the job. Those that have not, and were waiting at the same time, count as one:
            they may have died together, whatever the job is.
        """
        if not _is_in_force() or (not was_received and lease <= self.last_leases.get(job, 0)):
            return True
        self.is_used = True
        self.last_leases[job] = self.queue.leases.last
        if self.returns.get(job, 0) >= RETURNS_MAX:
            return False
        self.returns[job] = self.returns.get(job, 0) + 1
        return True

    def lets_others_pass(self, job: int) -> bool:
        """Whether a job has come back unfinished so often that it goes to the end of the queue, not to the front."""
        if not _is_in_force() or self.returns.get(job, 0) + self.queue.jobs[job].deliveries <= RETURNS_MAX:
            return False
        self.is_used = True
        return True

    def last_error(self, job: int) -> tuple[str, int] | None:
        """Return the last reported error of a job and the number of that delivery, or None if there was none."""
        return self.errors.get(job)

    def job_left(self, job: int) -> None:
        """Forget a job that is done, or has become a dead letter."""
        self.returns.pop(job, None)
        self.last_leases.pop(job, None)
        self.errors.pop(job, None)


def _is_in_force() -> bool:
    running = running_here()
    return running is None or running.rules >= Rule.LIMITED_RETURNS
