"""`CallOrder`: chooses the proposals that the leader executes next. No other module decides that.

Clients take turns (docs/design/sqlite-methods.md#overload). Each client that has waiting proposals is in one of three places:

    in line -> take_group -> chosen -> end_group -> in line, paused, or forgotten
    paused -> resume -> in line;  paused -> take_absent -> forgotten

A client confirms a part of a divided proposal by proposing the rest again, once that is its oldest proposal. It is paused
after two unconfirmed parts, because it has reserved only two batches in the session table.

A proposal is divided at the end of a turn, or when its finished calls have waited for the others for 50 to 600 ms,
depending on the number of calls. The finished calls become a batch, and the client proposes the rest again.

A client may be gone if its calls have run for a second since it last sent a proposal. The leader refuses its waiting
calls, and a live client sends them again with the same numbers. Unlike a check for closed connections, this works
through followers.

The leader reports that it executes, four times per second to each client that waits. The client then does not leave its
node. A leader that is stuck reports nothing, and neither does a follower that owes the client the result of a committed
call.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import heappop, heappush
from itertools import count
from typing import Final

from ...raft.core.proposals import is_new
from ...raft.core.state import State
from .work import Work

TURN_NS: Final = 10_000_000
"""The leader begins no further call of a client after serving it for this time, if another client waits."""

SHORT_TURN_NS: Final = 50_000_000
"""How long the leader serves one client before the next, if the client's commands are short.

It exceeds `TURN_NS`, because such proposals are large, and each interruption costs their sender another message.
"""

RESEND_CALL_NS: Final = 2_000
"""The time that each remaining call of a proposal adds to its client's time slice at the leader.

When the slice ends, the client must send those calls again, so large proposals are interrupted less often.
"""

QUICK_TIMER_NS: Final = 100_000
"""Each timer that the leader has run adds this much to the time for which it runs timers before serving a client.

This lets quick timers keep up with the many clients that set them.
"""

SILENT_NS: Final = 1_000_000_000
"""A client may be gone if the leader has spent this much time on its calls since its last proposal arrived."""

UNCONFIRMED_PARTS_MAX: Final = 2
"""How many parts of a divided proposal the leader appends before it waits to hear from the client.

Each part is a batch of finished calls, which the client confirms by proposing the remaining calls again. A client
leaves room in the session table for only this many unconfirmed batches.
"""

CONFIRMATION_NS: Final = 250_000_000
"""After some calls of its proposal are appended, a live client sends the rest again within this time.

The time covers the commit and a round trip to the client.
"""

PAUSE_NS: Final = 1_000_000_000
"""A client may be gone if the leader has waited this long for it to send the rest of a proposal again."""


class _Client:
    """The queue and the used time of one client. It exists only while the client has proposals.

    works: its proposals that are not in the group, in the order of their arrival.
    due_ns: its turn comes when `CallOrder._share_ns` reaches this.
    turn_ns: the time that it has used since it was chosen.
    heard_ns: when its last proposal arrived.
    silent_ns: the time that it has used since.
    served_ns: when its last job ended.
    """

    __slots__ = ("due_ns", "heard_ns", "id", "served_ns", "silent_ns", "turn_ns", "works")

    def __init__(self, id: int, due_ns: int, heard_ns: int) -> None:
        self.id: Final = id
        self.works: Final[deque[Work]] = deque()
        self.due_ns = due_ns
        self.turn_ns = 0
        self.heard_ns = heard_ns
        self.silent_ns = 0
        self.served_ns = 0

    @property
    def must_pause(self) -> bool:
        """Whether the leader must wait for this client before it continues a partly appended proposal.

        The client confirms the appended calls, and shows that it is alive, by proposing the remaining ones again.
        """
        first = self.works[0]
        if self.works[-1].rest.session != first.rest.session:
            # The client has opened a new session, so it will never send the old session's proposal again.
            return False
        if self.silent_ns >= SILENT_NS:
            # When a live client gets the results of its first calls, it proposes the remaining calls again.
            return first.unconfirmed_parts > 0
        return first.unconfirmed_parts >= UNCONFIRMED_PARTS_MAX

    def awaits_confirmation(self, work: Work) -> bool:
        """Whether to extend this client's time slice, because it may soon confirm the appended part of `work`.

        A client confirms a part by proposing the remaining calls again. Ending the slice now would append another
        unconfirmed part, and so pause the client (`must_pause`). After serving the others, the leader would then be
        idle for two round trips.
        """
        would_pause = work.can_divide(len(work.items)) and work.unconfirmed_parts + 1 == UNCONFIRMED_PARTS_MAX
        return would_pause and self.served_ns - work.divided_ns < CONFIRMATION_NS


class CallOrder:
    """A fair queue of the proposals that wait for their execution at the leader.

    The order of each client is kept, also across its sessions, because an entry of a later session ends the earlier
    ones. That would discard a command whose caller has timed out, and whose retry waits for its result.

    group_max: the largest number of proposals in a group.
    ends_group: whether a proposal usually runs alone, as a SQL transaction does. A group takes none after it, because
        each would only be put back. It is None without such proposals, and `line` then has all clients that wait for a
        turn.
    line: a heap of the clients that wait for a turn, by `due_ns` and then by the arrival of their first proposals.
        Other modules only ask if it is empty.
    size: the number of proposals.
    """

    def __init__(self, raft: State, group_max: int, ends_group: Callable[[Work], bool] | None = None) -> None:
        self._raft: Final = raft
        self._group_max: Final = group_max
        self._clients: Final[dict[int, _Client]] = {}
        self.line: Final[list[tuple[int, int, int, _Client]]] = []
        self._ends_group: Final = ends_group
        self._is_group_ended = False
        self._overdue: Final[list[tuple[int, int, int, _Client]]] = []
        """The clients that were entitled to the leader's time when it last chose proposals, and still wait.

        They are served before those in `line`, in the order in which their proposals arrived.
        """
        self._previous_share_ns = 0
        self._chosen: Final[list[_Client]] = []
        self._paused: Final[dict[int, _Client]] = {}
        self._numbers: Final = count()
        self._share_ns = 0
        """The virtual time of the fair queue: the leader's time that a client would have got so far if it had always
        had calls waiting, and all clients had got equal shares.
        """
        self.size = 0

    @property
    def has_line(self) -> bool:
        """Whether a client waits for the leader to execute its proposals."""
        return bool(self._overdue or self.line)

    def queued(self) -> Iterator[Work]:
        """Yield all queued proposals. Those of each client are in their order."""
        for client in self._clients.values():
            yield from client.works

    def add(self, work: Work) -> None:
        client = self._clients.get(work.client)
        if client is None:
            client = self._clients[work.client] = _Client(
                work.client, self._share_ns, work.proposal.arrived_ns
            )
            client.works.append(work)
            self._line_up(client)
        else:
            client.works.append(work)
        self.size += 1
        if self._paused:
            self.resume(client.id)

    def _line_up(self, client: _Client) -> None:
        heappush(self.line, (client.due_ns, client.works[0].proposal.arrived_ns, next(self._numbers), client))

    # -- groups

    def take_group(self) -> deque[Work]:
        """Take the proposals to execute next, client by client. Call `end_group` before the next group.

        The result is empty if the core would not append the next proposal, or there is none. Call `take_next` then.
        """
        group = deque[Work]()
        self._take_in_turn(group, {})
        self.size -= len(group)
        return group

    def extend_group(self, group: deque[Work]) -> bool:
        """Extend the proposals that `take_group` has chosen by those that have arrived since.

        Returns whether any were added.
        """
        size_before = len(group)
        next_sequences = {work.rest.session: work.rest.sequence + work.rest.count for work in group}
        earlier_clients = self._chosen.copy()
        self._take_in_turn(group, next_sequences)
        for client in earlier_clients:
            self._take_from(client, group, next_sequences)
        self.size -= len(group) - size_before
        return len(group) > size_before

    def _take_in_turn(self, group: deque[Work], next_sequences: dict[int, int]) -> None:
        if self._ends_group is not None:
            # Waiting earns a client no extra time, so all overdue clients get the same priority, 0. Each client is
            # moved to `_overdue` only once, however long it waits.
            while self.line and self.line[0][0] <= self._previous_share_ns:
                heappush(self._overdue, (0, *heappop(self.line)[1:]))
            self._previous_share_ns, self._is_group_ended = self._share_ns, False
        while line := self._overdue or self.line:
            client = line[0][-1]
            if group and client.due_ns > self._share_ns + TURN_NS:
                break  # This client has had more than its share, so clients that arrive meanwhile go before it.
            size_before = len(group)
            self._take_from(client, group, next_sequences)
            if len(group) == size_before:
                break
            heappop(line)
            self._chosen.append(client)
            # If the client is chosen before it is due, no other client wants the time until then, so `_share_ns` skips
            # that time. If it is chosen late, its `due_ns` is raised, because waiting earns no extra time.
            if client.due_ns > self._share_ns + TURN_NS:
                self._share_ns = client.due_ns
            elif client.due_ns < self._share_ns:
                client.due_ns = self._share_ns

    def _take_from(self, client: _Client, group: deque[Work], next_sequences: dict[int, int]) -> None:
        works = client.works
        while works and len(group) < self._group_max and not self._is_group_ended:
            proposal = works[0].rest
            if group and proposal.condition is not None:
                # A conditional append must come first in a group of proposals that are executed together.
                # Its condition is about the end of the log, which the earlier proposals of the group would move.
                return
            if not is_new(self._raft, proposal, next_sequences):
                # The Raft core would refuse this proposal, or treat it as a retry.
                # Its response may depend on the proposals already in `group`, so `take_next` takes it afterwards.
                return
            group.append(works.popleft())
            self._is_group_ended = self._ends_group is not None and self._ends_group(group[-1])
            next_sequences[proposal.session] = proposal.sequence + proposal.count

    def take_next(self) -> Work | None:
        """Take the next proposal, which `take_group` has left out because it is a retry or must be refused.

        Returns None if the next client has no proposals left, for example after `take_early`.
        """
        line = self._overdue or self.line
        client = line[0][-1]
        if client.works:
            self.size -= 1
            return client.works.popleft()
        heappop(line)
        del self._clients[client.id]
        return None

    def put_back(self, works: Sequence[Work]) -> None:
        """Put proposals that were chosen for execution back into the queue, before the later ones of their clients."""
        for work in reversed(works):
            work.end_turn()
            self._clients[work.client].works.appendleft(work)
        self.size += len(works)

    def end_group(self) -> list[Work]:
        """Queue the clients that `take_group` has chosen again, once all their proposals are finished or put back.

        Returns the proposals of clients that may be gone. They must be refused, so that a live client proposes them
        again.
        """
        returned: list[Work] = []
        for client in self._chosen:
            if not client.works:
                del self._clients[client.id]
            elif any(work.awaits_failure for work in client.works):
                # The client's turn goes on until the error of its timed-out call is appended. If that call were
                # proposed again, it would hang again.
                self._line_up(client)
            elif client.must_pause:
                self._end_turn(client)
                self._paused[client.id] = client
            elif client.silent_ns >= SILENT_NS:
                returned += self._forget(client)
            else:
                self._end_turn(client)
                self._line_up(client)
        self._chosen.clear()
        return returned

    def _end_turn(self, client: _Client) -> None:
        client.due_ns += client.turn_ns
        client.turn_ns = 0

    def _forget(self, client: _Client) -> deque[Work]:
        del self._clients[client.id]
        self.size -= len(client.works)
        return client.works

    # -- turns

    def charge(self, id: int, duration_ns: int, now: int) -> None:
        """Charge a client for the time that the leader has spent on its calls."""
        client = self._clients.get(id)
        if client is None:
            # The client has already left the queue, so there is nobody to charge.
            # Its last call was appended before the event loop learned that the execution had ended.
            return
        client.turn_ns += duration_ns
        client.served_ns = now
        # `silent_ns` is the time spent on a client since its last sign of life.
        # A proposal is a sign of life, so if one arrived during this call, only the time since then counts.
        client.silent_ns = min(client.silent_ns + duration_ns, now - client.heard_ns)
        self._share_ns += duration_ns // len(self._clients)

    def charge_all(self, id: int, duration_ns: int, now: int) -> None:
        """Advance the fair queue's virtual time by the duration of this client's open transaction.

        Unlike with `charge`, the client does not fall behind the others in the queue, so writers keep their order.
        """
        self.charge(id, 0, now)
        self._share_ns += duration_ns

    def is_turn_over(self, group: Sequence[Work], *, is_short: bool) -> bool:
        """Whether the leader should move on from the client of `group[0]`, which has had its time or may be gone."""
        work = group[0]
        client = self._clients[work.client]
        if client.silent_ns >= SILENT_NS:
            return not work.awaits_failure
        if client.turn_ns < TURN_NS or work.awaits_failure or client.awaits_confirmation(work):
            return False
        turn_ns = SHORT_TURN_NS if is_short else TURN_NS
        if work.proposal.is_divisible:
            turn_ns += RESEND_CALL_NS * work.rest.count
        else:
            turn_ns += QUICK_TIMER_NS * len(work.items)
        return client.turn_ns >= turn_ns and self._do_others_wait(client, group)

    def _do_others_wait(self, client: _Client, group: Sequence[Work]) -> bool:
        if self.has_line or group[-1].client != client.id:
            return True
        # Clients that were served earlier in this group may wait too, but only `end_group` queues them again.
        return any(other.works for other in self._chosen if other is not client)

    # -- clients that may be gone

    def heard(self, id: int, now: int) -> None:
        """Note that a client is alive, because a proposal or a retry of it has arrived."""
        client = self._clients.get(id)
        if client is not None:
            client.heard_ns = now
            client.silent_ns = 0

    def resume(self, id: int) -> None:
        """Let a paused client go on, if the reason for its pause has ended."""
        client = self._paused.get(id)
        if client is not None and not client.must_pause:
            del self._paused[id]
            self._line_up(client)

    def take_absent(self, now: int) -> list[Work]:
        """Take all proposals of the clients that have been paused for too long. They must be refused."""
        taken: list[Work] = []
        for client in list(self._paused.values()):
            if now - client.served_ns >= PAUSE_NS:
                del self._paused[client.id]
                taken += self._forget(client)
        return taken

    # -- proposals that leave without a turn

    def take_early(self, may_go: Callable[[Work], bool], group: Iterable[Work]) -> list[Work]:
        """Take the proposals that `may_go` allows to overtake those of other clients.

        None overtakes an earlier proposal of its own client, in this queue or in `group`, which is being executed.
        """
        blocked = {work.client for work in group}
        taken: list[Work] = []
        for client in self._clients.values():
            if client.id in blocked or client.id in self._paused:
                continue
            works = client.works
            while works and may_go(works[0]):
                taken.append(works.popleft())
        self.size -= len(taken)
        return taken

    def take_all(self) -> list[Work]:
        """Remove and return all proposals. Do not call this between `take_group` and `end_group`."""
        works = list(self.queued())
        self._clients.clear()
        self.line.clear()
        self._overdue.clear()
        self._paused.clear()
        self.size = 0
        return works
