"""`EarlyRefusals`: tells the sender of a waiting call that it is late, while there is still time to tell it.

A call is late if it has been queued for too long to be answered before its timeout. Its refusal is a log entry, which
must wait for the commands before it. So the leader also sends the refusal directly.

That message promises only that this leader has never begun these calls, and never will. Only their sender knows whether
it has sent another copy of them (`Proposals`). The calls stay in the queue, so that the sequence numbers of their
session have no gap.
"""

from collections.abc import Callable, Iterable
from typing import Final

from ...ports import Clock
from ...raft.session.expiry import next_scan_ns
from ...raft.wire.object_entries import KEYS
from ...types import FAR_NS
from .deadlines import late_after_ns
from .wakeups import Wakeups
from .work import Work

_IN_DOUBT: Final = frozenset((f"{KEYS}.once", ""))
"""The names of the calls that are never refused early.

A call with an idempotency key may repeat one that has taken effect, or is running. An empty name may hide such a call.
"""


class EarlyRefusals:
    """Watches the waiting proposals, and reports the calls that have become too late to begin.

    guard: calls a function, unless the node has stopped.
    works: returns all proposals that are not appended.
    report: gets a proposal, and the sequence numbers of its refused calls.
    """

    def __init__(
        self,
        clock: Clock,
        guard: Callable[..., None],
        works: Callable[[], Iterable[Work]],
        report: Callable[[Work, range], None],
    ) -> None:
        self._clock: Final = clock
        self._works: Final = works
        self._report: Final = report
        self._wakeups: Final = Wakeups(clock, guard, self._scan)

    def add(self, work: Work) -> None:
        """Watch a proposal that has begun to wait, if its calls may be refused early."""
        if work.proposal.is_divisible and _IN_DOUBT.isdisjoint(work.names):
            work.look_ns = work.safe_ns
            self._wakeups.within(max(0, work.look_ns - self._clock.now_ns()))

    def stop(self) -> None:
        self._wakeups.cancel_timer()

    def _scan(self) -> None:
        # Read the clock before `Work.begun`, which counts the calls that have started.
        # A call that starts afterwards sees a later time, and so cannot be executed if it is refused here.
        now = self._clock.now_ns()
        works = list(self._works())
        for work in works:
            if work.look_ns <= now:
                self._refuse_late_calls(work, now)
        if (next_ns := next_scan_ns([work.look_ns for work in works], now)) < FAR_NS:
            self._wakeups.within(next_ns - now)

    def _refuse_late_calls(self, work: Work, now: int) -> None:
        proposal = work.proposal
        since_ns, work.look_ns = work.look_ns, FAR_NS
        for calls, timeout_ns in work.timeouts(proposal.sequence + work.begun):
            if now >= proposal.arrived_ns + timeout_ns:
                continue  # These calls have timed out, so nobody waits for them.
            late_ns = proposal.arrived_ns + late_after_ns(timeout_ns)
            if late_ns > now:
                work.look_ns = min(work.look_ns, late_ns)
            elif late_ns >= since_ns:
                self._report(work, calls)
