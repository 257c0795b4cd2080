"""State machine of delayed jobs. They are in their queue, and a timer makes each of them ready.

Delays are a separate object because earlier releases do not know them (`version_numbers`).
"""

from ...state.methods.method import command
from ..declaring.context import Context
from ..declaring.replicated import Replicated
from .dead_letters import DeadLetters
from .queues import Job


class Delays(Replicated):
    """The commands for the delayed jobs of one queue. Each sets its timer first, because that may fail."""

    __totora_builtin__ = True

    def __init__(self, letters: DeadLetters, name: str | None = None) -> None:
        self.letters, self.queue = letters, letters.queue
        super().__init__(name)

    @command
    def put(self, value: bytes, delay_ns: int) -> int:
        """Add a job that no worker gets before this time has passed. Returns its ID."""
        id = self.queue.last + 1
        Context(self).after(delay_ns / 1e9, self.release, id)
        self.queue.last = id
        self.queue.keep(Job(id, value))
        return id

    @command
    def retry(self, lease: int, delay_ns: int) -> bool:
        """Give back the job of this lease with a delay, unless it becomes a dead letter. Returns False if the lease has
        ended.
        """
        job = self.queue.taken.get(lease)
        if job is None:
            return False
        ctx = Context(self)
        timer = ctx.after(delay_ns / 1e9, self.release, job)
        del self.queue.taken[lease]
        if self.letters.ended(lease, job):
            ctx.cancel(timer)
        return self.queue.leases.end.direct(lease)

    @command
    def release(self, id: int) -> None:
        """Put a delayed job at the end of the queue. Only its timer calls this."""
        self.queue.make_ready(id)
