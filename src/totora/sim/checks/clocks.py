"""`HostClocks`: checks that the time which a command sees is as close to the simulated UTC as the guide promises."""

from collections import deque
from collections.abc import Collection, Iterable, Mapping
from datetime import datetime
from itertools import permutations, takewhile
from typing import Final

from ...types import NodeId
from ..env.clock import EPOCH_NS, MS, S
from ..world import Host, World

ERROR_MAX_NS: Final = S
"""How far the time of a command may differ from UTC, beyond the errors of the clocks and the network's delay."""

REMEMBERED_NS: Final = 3_500 * MS
"""The time for which a clock or a link still counts as wrong after it is corrected.

It covers 3 seconds on a clock that is 10 % slow.
"""


class HostClocks:
    """Tracks the errors of the wall clocks in one run, and derives how wrong the time of a command may be.

    A monotonic clock that runs too fast or too slow does not widen these bounds.
    """

    def __init__(self, world: World) -> None:
        self._world: Final = world
        self._errors: Final[deque[tuple[int, dict[NodeId, int]]]] = deque()
        """The recent samples, each with its time and the error of the wall clock of each running node."""
        self._ahead_ns = 0
        """The most that the clocks of a majority have ever been ahead of UTC.

        The time of commands never decreases, so it may stay ahead after the clocks are corrected.
        """
        self._behind: Final[list[tuple[int, int]]] = []
        """The time of each measurement of the clocks, and how far the time of a command was allowed to be behind UTC
        then.
        """

    def sample(self) -> None:
        """Measure the clocks and the network. Call this several times a second."""
        now_ns, hosts = self._world.loop.now_ns, [host for host in self._world.hosts.values() if host.up]
        errors = {host.id: host.clock.wall_ns() - EPOCH_NS - now_ns for host in hosts}
        self._errors.append((now_ns, errors))
        while self._errors[0][0] < now_ns - REMEMBERED_NS:
            self._errors.popleft()
        ahead = {id: max(each.get(id, 0) for _, each in self._errors) for id in self._world.hosts}
        behind, behind_ns = {id: -error_ns for id, error_ns in errors.items()}, 0
        for voters in {frozenset(host.raft.configuration.voters) for host in hosts} - {frozenset[NodeId]()}:
            self._ahead_ns = max(self._ahead_ns, _of_majority(ahead, voters))
            is_complete = self._are_connected(voters)
            behind_ns = max(behind_ns, _of_majority(behind, voters) if is_complete else max(behind.values()))
        self._behind.append((now_ns, behind_ns + self._delay_ns(hosts)))

    def check(self, time: datetime, sent_ns: int | None) -> None:
        """Check the time of a command that was just executed. Raises AssertionError if it is too far from UTC.

        sent_ns: the simulated time at which the command was sent, or None if a timer has caused it.
        """
        self.sample()
        time_ns = round(time.timestamp() * S) - EPOCH_NS
        ahead_ns = time_ns - self._world.loop.now_ns
        assert ahead_ns <= ERROR_MAX_NS + self._ahead_ns, (
            f"the time is not ahead of UTC: {ahead_ns / S:.3f} s"
        )
        if sent_ns is not None:
            since = takewhile(lambda sample: sample[0] >= sent_ns - REMEMBERED_NS, reversed(self._behind))
            assert sent_ns - time_ns <= ERROR_MAX_NS + max(behind_ns for _, behind_ns in since), (
                f"the time is not behind UTC: {(sent_ns - time_ns) / S:.3f} s"
            )

    def _are_connected(self, voters: Collection[NodeId]) -> bool:
        """Whether each of these nodes can read the clocks of all others."""
        hosts = [self._world.hosts[id] for id in voters]
        if not all(host.up and not host.gate.paused for host in hosts):
            return False
        for one, other in permutations(hosts, 2):
            link = self._world.network.link(one.name, other.name)
            if link.cut or link.held or link.loss or link.bytes_per_s or other.id not in one.raft.rules_known:
                return False
        return True

    def _delay_ns(self, hosts: Iterable[Host]) -> int:
        links = (self._world.network.link(one.name, other.name) for one, other in permutations(hosts, 2))
        return max((link.delay_ns[1] for link in links), default=0)


def _of_majority(errors_ns: Mapping[NodeId, int], voters: Collection[NodeId]) -> int:
    """Return the smallest clock error that a majority of the voters does not exceed."""
    return sorted(errors_ns[id] for id in voters)[len(voters) // 2]
