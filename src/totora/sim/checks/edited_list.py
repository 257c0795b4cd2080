"""Checks that empty nodes do not found a second cluster after an operator has edited the list of nodes.

found a cluster -> list a majority of empty nodes -> restart nodes -> add an empty node as its message says
"""

from itertools import product
from typing import Final

from ...config import Settings
from ...errors import RaftError
from ...trace.spec.rules import Violation, require
from ..env.sampling import between, pick
from ..world import Host, World

TIMEOUT_S: Final = 60.0
RESTARTS: Final = 2


class EditedList:
    """A simulated run in which the list of nodes is edited so that empty nodes are its majority.

    The seed chooses the lists, the network delays, the restarts, and whether the listed members are down at first.
    """

    def __init__(self, seed: int, settings: Settings) -> None:
        self._world = World(seed, size=6, settings=settings)
        self._rng = self._world.fork()
        self._unused = sorted(self._world.hosts.values(), key=lambda _: self._rng.random())

    def run(self) -> None:
        """Run the scenario.

        Raises Violation if an empty node founds a cluster or cannot join, and the errors of the nodes.
        """
        self._world.run(self._play)

    async def _play(self, world: World) -> None:
        members = await self._found()
        kept = members[-pick(self._rng, (1, 2)) :]
        empty = self._take(len(kept) + 1)
        self._list(kept + empty)
        # Give each link to a member a random delay, so that the empty nodes may reach each other long before they reach
        # a member.
        for member, host in product(kept, empty):
            delay_ns = between(self._rng, 1, world.settings.election_min_ns // 8)
            world.network.set_distance(member.name, host.name, delay_ns)
            world.network.set_distance(host.name, member.name, delay_ns)
        down = pick(self._rng, ([], kept))
        for host in down:
            host.kill()
        for host in empty:
            await host.start()
        await self._check_waiting(empty)
        for host in down:
            await host.start()
        for _ in range(RESTARTS):
            host = pick(self._rng, kept + empty)
            host.kill()
            await self._check_waiting(empty)
            await host.start()
        await self._check_waiting(empty)
        await empty[0].stop()
        empty[0].wipe()
        await self._add(empty[0], members[0])
        await world.stop_all()

    def _take(self, count: int) -> list[Host]:
        return [self._unused.pop() for _ in range(count)]

    def _list(self, hosts: list[Host]) -> None:
        self._world.nodes = {host.id: host.address for host in hosts}

    async def _found(self) -> list[Host]:
        """Start a cluster. Its last member may be added later, and then does not know the first list."""
        members = self._take(pick(self._rng, (1, 2)))
        self._list(members)
        for host in members:
            await host.start()
        for host in members:
            await host.running.propose("first", timeout_s=TIMEOUT_S)
        if self._rng.random() < 0.5:
            members += self._take(1)
            await self._add(members[-1], members[0])
        return members

    async def _add(self, host: Host, member: Host) -> None:
        host.joins = True
        await host.start()
        try:
            await member.running.members.add(host.id, host.address, timeout_s=TIMEOUT_S)
            await host.running.read_index(timeout_s=TIMEOUT_S)
        except RaftError as error:
            raise Violation("One Cluster", host.id, f"cannot be added: {error}") from error

    async def _check_waiting(self, empty: list[Host]) -> None:
        await self._world.sleep(1.5 * self._world.settings.election_max_s)
        for host in empty:
            has_entries = host.up and host.raft.log.last_index > 0
            require(not has_entries, "One Cluster", host.id, "has founded a second cluster")
