"""`Waiting`: the proposals that the leader has not appended yet. `Work`: one of them, with the effects of its calls so far."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from ....core.batch import join_payloads, split_payloads
from ....core.events import Proposed
from ....core.summary import HOLDER_MASK
from ....machines.classes.metadata import name_of_call
from ....ports import Clock

WAITING_MAX: Final = 65_536
WAITING_BYTES_MAX: Final = 64 << 20
"""Further proposals are refused as overloaded."""

REPETITIONS_MAX: Final = 4
"""So many repetitions of a proposal get a response. Its sender only waits for the latest one."""

PART_NS: Final = 50_000_000
PART_CALL_NS: Final = 100_000
"""Finished calls wait this long for the others of their proposal, plus the second time for each of those. Their sender
must propose the rest again, which is not worth it for short commands."""

ABSENT_NS: Final = 1_000_000_000
"""They wait this much longer if the sender has not asked for them, because the session table keeps few batches for it."""


class Failure(NamedTuple):
    """The error that a call gets in place of another execution. timer: the one that it has executed; 0: none."""

    error: Exception
    timer: int = 0


class Part(Struct):
    """Finished calls of one proposal, usually all of them, and their encoded effects."""

    proposal: Proposed
    items: list[bytes]


class Work:
    """items: the encoded effects of its first calls. failures: the calls that must not be executed again, by position.

    appended: the number of calls that have left in a `Part`. rest: a proposal of the other ones.
    due_ns: when the finished ones among those stop waiting for the others; 0: there are none.
    began_ns: when the execution of the first call began. names: those of its commands. A damaged call has an empty one.
    safe_ns: none of its calls is late before this time, see `Deadlines`.
    """

    __slots__ = (
        "appended",
        "began_ns",
        "calls",
        "due_ns",
        "failures",
        "items",
        "names",
        "proposal",
        "rest",
        "safe_ns",
    )

    def __init__(self, proposal: Proposed) -> None:
        self.proposal: Final = proposal
        self.rest = proposal
        body, count, timeout_ns = proposal.body, proposal.count, proposal.remaining_ns
        self.calls: Final = (
            [body[4:]] if count == 1 else list(map(bytes, split_payloads(memoryview(body), count)))
        )
        try:
            self.names = set(map(name_of_call, self.calls))
        except ValueError:
            self.names = {""}
        self.items: list[bytes] = []
        self.began_ns = self.due_ns = self.appended = 0
        self.failures: Final[dict[int, Failure]] = {}
        for _, each_ns in proposal.timeouts:
            timeout_ns = min(timeout_ns, each_ns)
        self.safe_ns: Final = proposal.arrived_ns + timeout_ns // 2

    def divide(self, stop: int) -> Part:
        """Take the calls before this position. They get the response, so the rest has no sender until it is proposed again."""
        start, self.appended, self.due_ns = self.appended, stop, 0
        first = replace(self.rest, count=stop - start, body=join_payloads(self.calls[start:stop]))
        sequence, others = self.proposal.sequence + stop, self.calls[stop:]
        self.rest = Proposed(
            (None, 0), first.session, sequence, len(others), first.opened_at, join_payloads(others)
        )
        return Part(first, self.items[start:stop])


class Waiting:
    """A proposal is `queued`, then `taken` by a job, and then in a `Part`. It counts until `forget`.

    The order is kept for each client, not only for each session, because an entry of a later session ends the earlier ones.
    That would discard a command whose caller has timed out, and whose retry waits for its result.

    calls: the number of calls in all of them.
    """

    def __init__(self) -> None:
        self.queued: Final[deque[Work]] = deque()
        self.taken: Final[deque[Work]] = deque()
        self.calls = self._size_bytes = 0
        self._clients: Final[dict[int, int]] = {}
        """The number of calls of each client."""
        self._repetitions: Final[dict[tuple[int, int], tuple[Proposed, ...]]] = {}
        """Of each proposal, by its session and its first number."""

    def has_client(self, proposal: Proposed) -> bool:
        return (proposal.session & HOLDER_MASK) in self._clients

    def add(self, work: Work) -> bool:
        """Returns False if there is no room."""
        if len(self.queued) >= WAITING_MAX or self._size_bytes > WAITING_BYTES_MAX:
            return False
        proposal, client = work.proposal, work.proposal.session & HOLDER_MASK
        self.queued.append(work)
        self._repetitions[proposal.session, proposal.sequence] = ()
        self._clients[client] = self._clients.get(client, 0) + proposal.count
        self.calls += proposal.count
        self._size_bytes += len(proposal.body)
        return True

    def join(self, proposal: Proposed) -> bool:
        """Keep a repetition with its original, so that it waits for no later command. Returns False if there is none."""
        if (former := self._repetitions.get(place := (proposal.session, proposal.sequence))) is None:
            return False
        self._repetitions[place] = kept = (*former[1 - REPETITIONS_MAX :], proposal)
        self._size_bytes += sum(len(each.body) for each in kept) - sum(len(each.body) for each in former)
        return True

    def forget(self, proposal: Proposed) -> list[Proposed]:
        """The proposal is appended or refused. Returns its repetitions, which still need a response."""
        repetitions = self._repetitions.pop((proposal.session, proposal.sequence), ())
        if left := self._clients.pop(client := proposal.session & HOLDER_MASK) - proposal.count:
            self._clients[client] = left
        self.calls -= proposal.count
        for each in proposal, *repetitions:
            self._size_bytes -= len(each.body)
        return list(repetitions)

    def _last_attempt(self, proposal: Proposed) -> Proposed:
        return (proposal, *self._repetitions.get((proposal.session, proposal.sequence), ()))[-1]

    def last_attempts(self, parts: Sequence[Part]) -> list[Proposed]:
        """For each client that understands reports, the attempt that will get the last response."""
        proposals = [part.proposal for part in parts] + [work.rest for work in (*self.taken, *self.queued)]
        attempts = map(self._last_attempt, proposals)
        return list({each.session & HOLDER_MASK: each for each in attempts if each.is_divisible}.values())

    def take_finished(self, clock: Clock | None) -> list[Part]:
        """Take the calls that have their effects. A job may add more meanwhile. clock: None: no proposal may be divided."""
        parts: list[Part] = []
        while self.taken:
            work = self.taken[0]
            if (stop := len(work.items)) == len(work.calls):
                parts.append(Part(self.taken.popleft().rest, work.items[work.appended :]))
                continue
            if clock is not None and stop > work.appended:
                now = clock.now_ns()
                work.due_ns = work.due_ns or now + PART_NS + PART_CALL_NS * work.rest.count
                is_awaited = self._last_attempt(work.rest).is_divisible
                if work.proposal.is_divisible and now >= work.due_ns + (0 if is_awaited else ABSENT_NS):
                    parts.append(work.divide(stop))
                    self._repetitions.setdefault((work.rest.session, work.rest.sequence), ())
            break
        return parts

    def take_passing(self, may_pass: Callable[[Work], bool]) -> list[Work]:
        """Take the queued proposals that may pass, and have no earlier one of their client before them."""
        blocked = {work.rest.session & HOLDER_MASK for work in self.taken}
        passing: list[Work] = []
        for _ in range(len(self.queued)):
            work = self.queued.popleft()
            if (client := work.rest.session & HOLDER_MASK) not in blocked and may_pass(work):
                passing.append(work)
            else:
                blocked.add(client)
                self.queued.append(work)
        return passing

    def take_all(self, parts: Sequence[Part]) -> list[Proposed]:
        """Forget these parts and the queued proposals. Returns them with their repetitions."""
        proposals = [part.proposal for part in parts] + [work.rest for work in self.queued]
        self.queued.clear()
        return [each for proposal in proposals for each in (proposal, *self.forget(proposal))]
