"""`Waiting`: counts the proposals that the leader has not appended yet, and keeps their retries."""

from collections import deque
from collections.abc import Iterable
from typing import Final

from ...ports import Clock
from ...raft.core.events import Proposed
from ...raft.core.summary import HOLDER_MASK
from .order import CallOrder
from .work import Part, Work

WAITING_MAX: Final = 65_536
WAITING_BYTES_MAX: Final = 64 << 20
"""The limits for the number and size of waiting proposals, beyond which further ones are refused as overloaded.

They are doubled for a client that has none waiting, so that others cannot keep it out.
"""

REPORT_NS: Final = 250_000_000
"""At this interval, clients whose calls wait learn that the leader is executing. Otherwise they would leave their node."""

RETRIES_MAX: Final = 4
"""How many of the latest retries of a proposal get a response. Its sender only waits for the last one."""

PART_NS: Final = 50_000_000
PART_CALL_NS: Final = 100_000
"""How long the leader waits before it appends the executed calls of a proposal that has further calls to execute.

The wait is `PART_NS`, plus `PART_CALL_NS` for each unappended call. After a partial append, the client must propose the
remaining calls again, which is not worth it for short commands.
"""

PART_NS_MAX: Final = 600_000_000
"""The longest time that the leader waits before it appends the executed calls of an unfinished proposal.

The client answers their results by proposing the remaining calls again. That must happen within `order.SILENT_NS`, or
the leader suspects that the client is gone, and pauses its calls.
"""

ABSENT_NS: Final = 1_000_000_000
"""The additional wait before the leader appends another part of a proposal whose client has not reacted to the last.

A client reacts by proposing the remaining calls again. Each part is a batch, and the session table, which detects
retries, keeps only a few batches for each client.
"""


class Waiting:
    """Counts the proposals that wait at the leader, and keeps their retries.

    A proposal is in the `CallOrder`, then in a group, and then in `parts`. It counts until `forget`.

    A retry is a proposal that its sender has sent again, with the same session and sequence number.

    calls: the number of calls in all proposals, without the retries.
    parts: the finished calls that are being appended.
    """

    def __init__(self, order: CallOrder, clock: Clock) -> None:
        self._order: Final = order
        self._clock: Final = clock
        self.calls = 0
        self.parts: list[Part] = []
        self._size_bytes = 0
        self._calls_by_client: Final[dict[int, int]] = {}
        self._retries: Final[dict[tuple[int, int], tuple[Proposed, ...]]] = {}
        """The retries of each waiting proposal, by its session and its first sequence number."""
        self._unasked: Final[dict[tuple[int, int], Work]] = {}
        """The partly appended proposals whose clients have not yet proposed the remaining calls again.

        The key is the session, and the sequence number of the first remaining call.
        """

    def has_client(self, work: Work) -> bool:
        """Whether a proposal of the same client waits, perhaps in an earlier session."""
        return work.client in self._calls_by_client

    def has_original(self, proposal: Proposed) -> bool:
        """Whether this is a retry of a proposal that waits."""
        return (proposal.session, proposal.sequence) in self._retries

    def unappended(self, group: Iterable[Work]) -> list[Proposed]:
        """Return all waiting proposals. Those of each client are in the order in which they will be appended."""
        finished = [part.proposal for part in self.parts]
        return finished + [work.rest for work in (*group, *self._order.queued())]

    def last_attempts(self, group: Iterable[Work]) -> list[Proposed]:
        """Return the latest attempt of each client's last waiting proposal.

        Proposals without `is_divisible` are left out, because their senders expect no messages about progress.
        """
        attempts = map(self.last_attempt, self.unappended(group))
        by_client = {each.session & HOLDER_MASK: each for each in attempts if each.is_divisible}
        return list(by_client.values())

    def last_attempt(self, proposal: Proposed) -> Proposed:
        retries = self._retries.get((proposal.session, proposal.sequence))
        return retries[-1] if retries else proposal

    def add(self, work: Work) -> bool:
        """Queue a proposal. Returns False if there is no room."""
        factor = 1 if work.client in self._calls_by_client else 2
        if self._order.size >= factor * WAITING_MAX or self._size_bytes > factor * WAITING_BYTES_MAX:
            return False
        proposal = work.proposal
        self._order.add(work)
        self._retries[proposal.session, proposal.sequence] = ()
        self._calls_by_client[work.client] = self._calls_by_client.get(work.client, 0) + proposal.count
        self.calls += proposal.count
        self._size_bytes += len(proposal.body)
        return True

    def add_retry(self, retry: Proposed) -> None:
        """Attach a client's retry to the waiting proposal that it repeats, so that both are answered together.

        In the queue, the retry would have to wait for later commands.
        """
        key = retry.session, retry.sequence
        retries = (*self._retries[key], retry)
        self._size_bytes += len(retry.body)
        if len(retries) > RETRIES_MAX:
            self._size_bytes -= len(retries[0].body)
            retries = retries[1:]
        self._retries[key] = retries
        if (work := self._unasked.pop(key, None)) is not None:
            work.unconfirmed_parts = 0
            self._order.resume(work.client)

    def forget(self, proposal: Proposed) -> tuple[Proposed, ...]:
        """Stop counting a proposal that is appended or refused. Returns its retries, which still need a response."""
        key = proposal.session, proposal.sequence
        retries = self._retries.pop(key, ())
        if key in self._unasked:
            del self._unasked[key]
        client = proposal.session & HOLDER_MASK
        if other_calls := self._calls_by_client.pop(client) - proposal.count:
            self._calls_by_client[client] = other_calls
        self.calls -= proposal.count
        for each in proposal, *retries:
            self._size_bytes -= len(each.body)
        return retries

    def collect_parts(self, group: deque[Work]) -> None:
        """Move the fully executed proposals from the start of `group` to `parts`, from where they are appended."""
        while group and len(group[0].items) == len(group[0].calls):
            work = group.popleft()
            self.parts.append(Part(work.rest, work.items[work.appended :]))

    def divide(self, work: Work, running_ns: int, *, at_once: bool) -> None:
        """Queue the executed calls of a proposal for appending, if they have waited long enough for its other calls.

        The job that executes the proposal may finish more calls meanwhile.

        running_ns: how long that job has run, or 0 if none runs.
        """
        executed = len(work.items)
        if not work.can_divide(executed):
            return
        if at_once or self._has_waited(work):
            self._unasked.pop((work.rest.session, work.rest.sequence), None)
            self.parts.append(work.divide(executed, self._clock.now_ns() - running_ns))
            key = work.rest.session, work.rest.sequence
            self._retries.setdefault(key, ())
            self._unasked[key] = work

    def _has_waited(self, work: Work) -> bool:
        now = self._clock.now_ns()
        if not work.divide_ns:
            work.divide_ns = now + min(PART_NS + PART_CALL_NS * work.rest.count, PART_NS_MAX)
        return now >= work.divide_ns + (ABSENT_NS if work.unconfirmed_parts else 0)

    def forget_parts(self) -> list[Proposed]:
        """Stop counting the executed calls in `parts` as waiting, because they are appended or refused.

        Returns their retries, which still need a response.
        """
        retries: list[Proposed] = []
        for part in self.parts:
            retries += self.forget(part.proposal)
        self.parts = []
        return retries

    def take_all(self, *, with_parts: bool) -> list[Proposed]:
        """Forget the queued proposals. Returns each of them, followed by its retries."""
        proposals = [work.rest for work in self._order.take_all()]
        if with_parts:
            proposals[:0] = [part.proposal for part in self.parts]
            self.parts = []
        return self.forget_all(proposals)

    def forget_all(self, proposals: Iterable[Proposed]) -> list[Proposed]:
        """Stop counting these proposals as waiting. Returns each of them, followed by its retries."""
        return [each for proposal in proposals for each in (proposal, *self.forget(proposal))]
