"""`CallOrder`: chooses the proposals that the leader executes next. No other module decides that."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Reversible
from typing import Final

from ....core.proposals import is_new
from ....core.state import State
from .work import Work


class CallOrder:
    """The proposals that no job has, in the order of their arrival.

    Any order must keep that of each client, also across its sessions, because an entry of a later session ends the earlier ones.
    That would discard a command whose caller has timed out, and whose retry waits for its result.

    group_max: the largest number of proposals in a group.
    queued: other modules only read it.
    """

    def __init__(self, raft: State, group_max: int) -> None:
        self._raft: Final = raft
        self._group_max: Final = group_max
        self.queued: Final[deque[Work]] = deque()

    def add(self, work: Work) -> None:
        self.queued.append(work)

    def put_back(self, group: Reversible[Work]) -> None:
        """These proposals were chosen, but must be executed again. They stay before the later ones of their clients."""
        self.queued.extendleft(reversed(group))

    def take_group(self) -> deque[Work]:
        """Take the proposals to execute next. Empty: the core would not append the next one, so call `take_next`."""
        group = deque[Work]()
        next_sequences: dict[int, int] = {}
        while self.queued and len(group) < self._group_max:
            proposal = self.queued[0].rest
            if group and proposal.condition is not None:
                break  # Its condition is about the end of the log, which the group will move.
            if not is_new(self._raft, proposal, next_sequences):
                break  # The core's response to it may depend on the group.
            group.append(self.queued.popleft())
            next_sequences[proposal.session] = proposal.sequence + proposal.count
        return group

    def take_next(self) -> Work:
        return self.queued.popleft()

    def take_early(self, may_go: Callable[[Work], bool], group: Iterable[Work]) -> list[Work]:
        """Take the proposals that need not wait for their turn, unless their client has an earlier one here or in `group`."""
        blocked = {work.client for work in group}
        taken: list[Work] = []
        for work in self.take_all():
            if work.client not in blocked and may_go(work):
                taken.append(work)
            else:
                blocked.add(work.client)
                self.queued.append(work)
        return taken

    def take_all(self) -> list[Work]:
        works = list(self.queued)
        self.queued.clear()
        return works
