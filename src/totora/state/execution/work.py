"""`Work`: a proposal that waits at the leader, with the effects of the calls that are executed so far."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from ...raft.core.batch import join_payloads, split_payloads
from ...raft.core.events import Proposed
from ...raft.core.summary import HOLDER_MASK
from ...raft.session.groups import LENGTH_BYTES
from ...raft.wire.object_entries import name_of_call
from ...types import FAR_NS


class Failure(NamedTuple):
    """The error that a call gets instead of another execution.

    timer: the timer that the call has executed, or 0.
    """

    error: Exception
    timer: int = 0


class Part(Struct):
    """Finished calls of one proposal, usually all of them, and their encoded effects."""

    proposal: Proposed
    items: list[bytes]


class Spent(Struct):
    """The time that the leader has spent on successive calls of one proposal.

    command: empty if no code of the user has run.
    """

    work: Work
    command: str
    duration_ns: int


class Work:
    """A proposal that waits at the leader, and how far its calls are executed and appended.

    The position of a call is its index in `calls`. The calls before position `len(items)` are executed.

    client: identifies the sender across its sessions.
    names: the names of its commands. A damaged call has an empty one.
    items: the encoded effects of its first calls. A job appends to this list, perhaps in its thread.
    failures: by position, the calls that have hit the time limit, and must not be executed again.
    appended: the number of calls that have left in a `Part`.
    rest: a proposal of the other calls. It is `proposal` itself unless that was divided.
    unconfirmed_parts: the number of parts that have left since its sender last proposed `rest`.
    divided_ns: when the last part has left. If a job was running, when that began, so a long job extends no turn.
    turn_start: the position at which its present or next turn begins.
    began_ns: when the execution of that call began.
    must_end: its turn is over, but it cannot be divided. It then fires no further timer.
    divide_ns: when the finished calls stop waiting for the others, or 0 if none waits.
    safe_ns: none of its calls is late before this time, see `Deadlines`.
    look_ns: when `EarlyRefusals` looks at it next.
    begun: only the calls before this position may have run here. A job raises it before it reads the clock to check a
        deadline. So it finds each call late that `EarlyRefusals` has refused, without a lock.
    """

    __slots__ = (
        "appended",
        "began_ns",
        "begun",
        "calls",
        "client",
        "divide_ns",
        "divided_ns",
        "failures",
        "items",
        "look_ns",
        "must_end",
        "names",
        "proposal",
        "rest",
        "safe_ns",
        "turn_start",
        "unconfirmed_parts",
    )

    def __init__(self, proposal: Proposed) -> None:
        self.proposal: Final = proposal
        self.client: Final = proposal.session & HOLDER_MASK
        if proposal.count == 1:
            self.calls = [proposal.body[LENGTH_BYTES:]]
        else:
            self.calls = list(map(bytes, split_payloads(memoryview(proposal.body), proposal.count)))
        try:
            self.names = set(map(name_of_call, self.calls))
        except ValueError:
            self.names = {""}
        self.items: list[bytes] = []
        self.failures: Final[dict[int, Failure]] = {}
        self.appended = 0
        self.rest = proposal
        self.unconfirmed_parts = 0
        self.divided_ns = 0
        self.turn_start = 0
        self.began_ns = 0
        self.must_end = False
        self.divide_ns = 0
        self.look_ns = FAR_NS
        self.begun = 0
        shortest_ns = proposal.remaining_ns
        for _, timeout_ns in proposal.timeouts:
            shortest_ns = min(shortest_ns, timeout_ns)
        self.safe_ns: Final = proposal.arrived_ns + shortest_ns // 2

    @property
    def awaits_failure(self) -> bool:
        """Whether a call has hit the time limit, and does not have that error as its outcome yet."""
        return bool(self.failures) and max(self.failures) >= len(self.items)

    def timeouts(self, start: int) -> Iterator[tuple[range, int]]:
        """Yield the sequence numbers from `start` on in ranges, each with its timeout since the proposal's arrival."""
        proposal = self.proposal
        end = proposal.sequence + proposal.count
        for stop, timeout_ns in (*proposal.timeouts, (end, proposal.remaining_ns)):
            if calls := range(start, min(stop, end)):
                yield calls, timeout_ns
            start = max(start, stop)

    def can_divide(self, stop: int) -> bool:
        """Whether the calls before this position could be appended on their own, while later calls remain."""
        return self.proposal.is_divisible and self.appended < stop < len(self.calls)

    def end_turn(self) -> None:
        """Discard the effects of the calls that are not appended, so that they are executed again later."""
        # The slice creates a new list, so that an abandoned job, which still has the old list, cannot add effects.
        self.items = self.items[: self.appended]
        self.turn_start = self.appended
        self.must_end = False

    def divide(self, stop: int, divided_ns: int) -> Part:
        """Split off the calls before the position `stop` as a `Part`, which can be appended without the others.

        A proposal gets only one response, and this part uses it. So the remaining calls can be answered only after
        their sender has proposed them again.
        """
        start = self.appended
        first = replace(self.rest, count=stop - start, body=join_payloads(self.calls[start:stop]))
        others = self.calls[stop:]
        self.rest = Proposed(
            key=(None, 0),
            session=first.session,
            sequence=self.proposal.sequence + stop,
            count=len(others),
            opened_at=first.opened_at,
            body=join_payloads(others),
        )
        self.appended = stop
        self.unconfirmed_parts += 1
        self.divided_ns = divided_ns
        self.divide_ns = 0
        return Part(first, self.items[start:stop])
