"""`Clocks`: estimates UTC from recent readings of the wall clocks of the members (docs/design/timers.md).

    `outgoing`: RequestClock, each second -> a peer -> ClockAnswer -> `answered` -> `utc_ns`

A message may wait for any time, in the network or for a paused process. So a reading is as old as its request.

A reading counts for 3 s, and a new candidate asks at once. When a clock jumps ahead, the estimate follows only if new
readings of a majority confirm that. Otherwise clocks that are wrong one after the other could look like a majority. It
jumps back only if a majority has done so, or if no clock agrees with it any more.

The times in a leader's batches follow its monotonic clock, because they also give the age of the log. A change of the
estimate goes into another field, `correction_s`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from ...ports import Clock
from ...rules import Rule
from ...types import FAR_NS, NodeId
from ..core.messages import ClockAnswer, ClockReport, RequestClock

TOLERANCE_NS: Final = 600_000_000
"""A leader corrects its time by whole seconds if it is off by more than this."""

TEST_LEAD_NS: Final = 500_000_000
"""This makes the leader of a test round a correction up, so that a frozen midnight does not give the previous day."""

CHECK_NS: Final = 100_000_000
"""A leader compares its time with the clocks this often."""

ASK_NS: Final = 1_000_000_000
RECENT_NS: Final = 3_000_000_000
"""Peers are asked at the first interval, and an answer counts until its request has the second age."""

REPORT_NS: Final = 30_000_000_000
"""Release 0.3.0 answers no requests. It reports its clock this often, and whenever it is set."""

JUMP_NS: Final = 500_000_000
"""A larger change of a reading or of the estimate is a jump."""

SET_NS: Final = 100_000_000
"""The wall clock was set if it has gained or lost this much against the monotonic clock, beyond an eighth of the time."""


class _Reading(NamedTuple):
    """offset_ns: a wall clock minus `Clocks._steady_ns`. asked_ns: it was read after this monotonic time."""

    offset_ns: int
    asked_ns: int


class Clocks:
    """The wall clocks of the members, as one node knows them.

    due_ns: when to call `outgoing` next.
    skipped_ns: the time that a test has skipped. is_of_test: a test may set the wall clock just before a call.
    """

    def __init__(self, id: NodeId, clock: Clock) -> None:
        self._id, self._clock = id, clock
        self._readings: dict[NodeId, _Reading] = {}
        self._last_ns = clock.now_ns(), clock.wall_ns()
        self._set_by_ns = 0
        """The sum of all jumps of the wall clock of this node."""
        self._estimate: _Reading | None = None
        self._jump_ns = -FAR_NS
        """When this node has last noticed that a clock was set ahead."""
        self._unsure_ns: int | None = None
        """Since when there are too few recent readings; None: there are enough."""
        self._epoch_ns = self._last_ns[1] - self._last_ns[0]
        """The latest estimate minus the monotonic time."""
        self._ask_ns = 0
        self.due_ns = FAR_NS
        self.skipped_ns = 0
        self.is_of_test = False

    def start(self) -> None:
        """The commands of this node can read the time. Other nodes only answer requests."""
        self.due_ns = self._ask_ns = self._clock.now_ns()

    def ask_soon(self) -> None:
        """Do not wait for the end of the interval."""
        if self.due_ns < FAR_NS:
            self.start()

    def begin_term(self) -> None:
        """This node has become a candidate. A voter answers at once, but votes only after a sync."""
        self._unsure_ns = None
        self.ask_soon()

    @property
    def awaits_answers(self) -> bool:
        """Whether commands should wait for readings, as after a pause. A network that stays slow does not stop them."""
        return self._unsure_ns is not None and self._clock.now_ns() < self._unsure_ns + ASK_NS

    def outgoing(self, rules: Mapping[NodeId, int]) -> list[tuple[NodeId, RequestClock | ClockReport]]:
        """The messages to send now. rules: the latest ones that each reachable member knows."""
        now = self._clock.now_ns()
        self.due_ns = now + CHECK_NS
        if now < self._ask_ns and not self.awaits_answers:
            return []
        self._ask_ns = now + ASK_NS
        return [
            (peer, RequestClock(now) if known >= Rule.CLOCK_REQUESTS else ClockReport(self._clock.wall_ns()))
            for peer, known in sorted(rules.items())
            if peer != self._id and known >= Rule.TIMERS
        ]

    # -- readings

    def link_up(self, peer: NodeId, wall_ns: int, rules: int) -> None:
        """wall_ns: the time in the handshake, whose age is unknown; 0: the peer has an earlier release."""
        if wall_ns and rules >= Rule.CLOCK_REQUESTS:
            self._readings[peer] = _Reading(wall_ns - self._steady_ns(), -FAR_NS)
        elif wall_ns:
            self.reported(peer, wall_ns)
        self.ask_soon()

    def link_lost(self, peer: NodeId) -> None:
        self._readings.pop(peer, None)

    def reported(self, peer: NodeId, wall_ns: int) -> None:
        """A peer of release 0.3.0 has sent its time. It would report a change, so this holds until the next report."""
        self._store(peer, _Reading(wall_ns - self._steady_ns(), self._clock.now_ns() + REPORT_NS))

    def answered(self, peer: NodeId, answer: ClockAnswer) -> None:
        """The clock of a peer showed this time at some moment between the request and now."""
        now, former = self._clock.now_ns(), self._readings.get(peer)
        if not now - RECENT_NS <= answer.asked_ns <= now or (former and former.asked_ns > answer.asked_ns):
            return
        offset_ns = answer.wall_ns - self._steady_ns()
        if former is not None and offset_ns < former.offset_ns <= offset_ns + now - answer.asked_ns:
            offset_ns = former.offset_ns  # The delay of the answer explains the difference.
        self._store(peer, _Reading(offset_ns, answer.asked_ns))

    def _store(self, id: NodeId, reading: _Reading) -> None:
        former, self._readings[id] = self._readings.get(id), reading
        if former is not None and reading.offset_ns > former.offset_ns + JUMP_NS:
            self._jump_ns = self._clock.now_ns()
            self.ask_soon()

    def _steady_ns(self) -> int:
        """The wall clock of this node without its jumps. Unlike the monotonic clock, it has the right rate if it is right."""
        now, wall_ns = self._clock.now_ns(), self._clock.wall_ns()
        passed_ns = now - self._last_ns[0]
        gain_ns = wall_ns - self._last_ns[1] - passed_ns
        if abs(gain_ns) > SET_NS + passed_ns // 8:
            self._set_by_ns += gain_ns
        self._last_ns = now, wall_ns
        return wall_ns - self._set_by_ns

    # -- the estimate

    def utc_ns(self, voters: Collection[NodeId]) -> int:
        """The latest time that the clocks of a majority have reached.

        Every majority contains a clock of every other one. So while a majority is right, this is never ahead.
        Without recent readings of a majority, the last estimate continues. Before the first, the earliest clock counts.
        """
        steady_ns, now = self._steady_ns(), self._clock.now_ns()
        self._store(self._id, _Reading(self._set_by_ns, FAR_NS))
        if (offset_ns := self._agreed_ns(voters, now)) is not None:
            self._estimate, self._unsure_ns = _Reading(offset_ns, now), None
        else:
            if self._unsure_ns is None and self.due_ns < FAR_NS:
                self._unsure_ns = now
            earliest_ns = min(self._offsets_ns(voters, -FAR_NS), default=self._set_by_ns)
            offset_ns = earliest_ns if self._estimate is None else self._estimate.offset_ns
        self._epoch_ns = steady_ns + offset_ns - now
        return steady_ns + offset_ns + self.skipped_ns

    def latest_utc_ns(self) -> int:
        """The last result of `utc_ns`, plus the time since then. This changes nothing, so any thread may call it."""
        return self._clock.now_ns() + self._epoch_ns + self.skipped_ns

    def _offsets_ns(self, voters: Collection[NodeId], since_ns: int) -> list[int]:
        """The clocks of the voters that were read since this time, the latest first."""
        readings = (self._readings[id] for id in voters if id in self._readings)
        return sorted((each.offset_ns for each in readings if each.asked_ns >= since_ns), reverse=True)

    def _agreed_ns(self, voters: Collection[NodeId], now: int) -> int | None:
        """The offset on which the recent readings agree; None: there are too few."""
        majority, recent = len(voters) // 2 + 1, self._offsets_ns(voters, now - RECENT_NS)
        if len(recent) < majority:
            return None
        offset_ns, last = recent[majority - 1], self._estimate
        if last is None or last.asked_ns < now - RECENT_NS:
            return offset_ns
        if offset_ns > last.offset_ns + JUMP_NS:
            # Clocks that are ahead one after the other may look like a majority, because they are read at different times.
            again = self._offsets_ns(voters, max(self._jump_ns, now - RECENT_NS))
            return max([last.offset_ns, *again[majority - 1 : majority]])
        if offset_ns < last.offset_ns - JUMP_NS:
            # Where voters are missing, a minority that is behind does not outvote a clock that continues.
            others = [each for each in recent if each >= last.offset_ns - JUMP_NS]
            if len(recent) - len(others) < majority and others and others[-1] <= last.offset_ns + JUMP_NS:
                return others[-1]
        return offset_ns
