"""Leases: a process loses what it holds if it does not renew its lease in time.

    a command of a LeaseHolder calls Leases.grant, which returns the number of a new lease
    the process renews the lease at intervals with Leases.keep
    the process ends it with Leases.end, or it expires: then LeaseHolder.lease_ended is called

All replicas end a lease at the same position in the log. See Gray and Cheriton, "Leases", 1989. The process that holds a lease
measures its time in `totora.objects.holding`.
"""

from collections.abc import Callable, Sequence

from ...raft.deferred import DEFERRED
from ...raft.session.deadlines import Deadlines
from ...schema.additions import LEASES
from ...state.machine.steps import Steps, in_steps
from ...state.methods.method import command
from ..declaring.finished import require_finished_hooks
from ..declaring.replicated import Replicated
from ..store.containers.backlog import Backlog
from ..transactions.running import count_renewal

RENEWAL = f"{LEASES}.keep"
"""The name of the command that renews leases."""


class LeaseHolder(Replicated):
    """Base class of replicated objects in which a process holds something as long as its lease is valid.

    leases: the leases. All such objects of a state machine share them.
    """

    __totora_builtin__ = True

    def __init__(self, name: str | None = None) -> None:
        self.leases = Leases((self,))
        super().__init__(name)

    def lease_ended(self, lease: int) -> None:
        """Release what was held with this lease. The lease may belong to another object."""
        raise NotImplementedError


class Leases(Replicated):
    """Numbered leases. Each lease ends unless its owner renews it.

    ttls: the time from the last renewal to the end of each lease, in nanoseconds of the log's age. A lease never ends earlier. A
        change of the leader can extend it.
    ends: the age of the log at which each lease ends.
    last: the number of the latest lease.
    """

    __totora_builtin__ = True

    ttls: Backlog[int, int]
    ends: Backlog[int, int]
    last: int

    def __init__(self, holders: Sequence[LeaseHolder] = ()) -> None:
        self.holders = holders
        super().__init__(LEASES)

    def prepare(self) -> None:
        self._deadlines = Deadlines(self.ends)

    @in_steps
    def pass_time(self, age_ns: int) -> Steps[None]:
        """End the leases that have expired."""
        super().pass_time(age_ns)
        unfinished: list[tuple[LeaseHolder, object]] = []
        for lease in self._deadlines.take_due(age_ns):
            unfinished += self._ended(lease)
            yield 1
        # Raise the error for a `lease_ended` that returned a coroutine or generator only after all due leases have
        # ended. The same leases then end as at earlier feature levels, which do not have this check.
        require_finished_hooks("lease_ended", unfinished)

    def next_deadline(self) -> int | None:
        return self._deadlines.earliest()

    __totora_number__ = "last"
    """The name of the attribute that `skip_numbers` increases."""

    def skip_numbers(self, next_number: int) -> None:
        """Continue with higher numbers. Lease numbers are fencing tokens, so they must not be reused."""
        self.last = max(self.last, next_number - 1)

    def grant(self, ttl_ns: int) -> int:
        """Create a lease. Only commands of a `LeaseHolder` call this. Raises ValueError if `ttl_ns` is not positive."""
        if ttl_ns <= 0:
            raise ValueError("a lease lasts for longer than nothing")
        self.last += 1
        self.ttls[self.last] = ttl_ns
        self._deadlines.put(self.last, self.log_age_ns + ttl_ns)
        return self.last

    @command
    def end(self, lease: int) -> bool:
        """End a lease, and release what its owner held or waited for. Returns False if the lease had already ended."""
        if lease not in self.ttls:
            return False
        self._deadlines.drop(lease)
        require_finished_hooks("lease_ended", self._ended(lease))
        return True

    @command
    @in_steps
    def keep(self, leases: list[int]) -> Steps[list[int]]:
        """Renew leases. Returns those that had already ended."""
        count_renewal()
        over: list[int] = []
        for lease in leases:
            if lease in self.ttls:
                self._renew(lease)
            else:
                over.append(lease)
            yield 1
        return over

    def _renew(self, lease: int) -> None:
        self._deadlines.put(lease, self.log_age_ns + self.ttls[lease])

    def _ended(self, lease: int) -> list[tuple[LeaseHolder, object]]:
        """Remove a lease, and call `lease_ended` of all holders.

        Returns the holders whose method gave a coroutine or a generator instead of running, each with that result.
        """
        del self.ttls[lease]
        unfinished: list[tuple[LeaseHolder, object]] = []
        for holder in self.holders:
            lease_ended: Callable[[int], object] = holder.lease_ended
            result = lease_ended(lease)
            if type(result) in DEFERRED:
                unfinished.append((holder, result))
        return unfinished
