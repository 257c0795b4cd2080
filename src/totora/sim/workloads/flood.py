"""`FloodedCluster`: senders offer a stored machine several times the commands that it can apply, during other faults."""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, Final

from ...config import Settings
from ...errors import NotAppended, RaftError
from ...facade.client import Client
from ..env.clock import S
from ..env.sampling import pick
from ..faults import Injector, schedule
from ..world import World

COMMAND_S: Final = 0.1
TIMEOUT_S: Final = 2.0
FAULTS_S: Final = 15.0
"""For how long other faults happen, from the beginning of the overload on."""

RECOVERS_S: Final = 150.0
"""The time after the faults within which the rate must return. It includes the backlog that has grown during them."""

OTHER_FAULTS: Final = ("hold", "isolate", "partition", "reset-one", "slow-clients", "slow-disk")
"""The faults that accompany the overload. They end no process, because a node may be a sender."""

SERVES: Final = "an overloaded cluster returns to nearly its full rate"
RELEASES: Final = "no call is refused after an overload"
REFUSED: Final = "a refused command has no effect"
IN_ORDER: Final = "the commands of a sender are applied once, and in their order"


class Press:
    """A stored machine whose commands take `COMMAND_S`. It stores nothing, because its node never restarts."""

    is_storage_failure = None

    def __init__(self, world: World | None) -> None:
        self._world = world
        self._index = 0
        self.numbers: Final[list[int]] = []

    def open(self, directory: Path) -> None: ...

    def close(self) -> None: ...

    def applied_index(self) -> int:
        return self._index

    def apply(self, number: int, index: int) -> None:
        assert self._world is not None, "a client applies nothing"
        for host in self._world.hosts.values():
            if host.machine is self and host._machine_thread is not None:
                host._machine_thread.spend(round(COMMAND_S * S))
        self.numbers.append(number)
        self._index = index

    def query(self, _: None) -> list[int]:
        return list(self.numbers)


class FloodedCluster:
    """A simulated run with a lasting overload. It depends only on the seed and on the allowed kinds of faults.

    errors: the error of each call that has ended, or None if it was acknowledged, by its number.
    """

    def __init__(self, seed: int, faults: Sequence[str] = OTHER_FAULTS) -> None:
        settings = Settings(transport="udp" if seed % 5 == 0 else "tcp")
        self.world: World = World(seed, settings=settings, machine=lambda: Press(self.world))
        self.errors: Final[dict[int, RaftError | None]] = {}
        self._rng = self.world.fork()
        self._faults = schedule(self._rng, set(faults) & set(OTHER_FAULTS), FAULTS_S, rate_per_s=0.2)
        self._senders: Final[list[Any]] = []
        self._calls: Final[list[asyncio.Task[None]]] = []
        self._acknowledged_count = 0

    def run(self) -> None:
        """Raise AssertionError if the cluster does not keep serving, or a call has a wrong outcome or effect."""
        self.world.run(self._play)

    async def _play(self, world: World) -> None:
        await world.start_all()
        await world.elected()
        async with AsyncExitStack() as stack:
            for _ in range(pick(self._rng, (1, 1, 2, 3))):
                self._senders.append(await self._new_sender(stack))
            injector, factor = Injector(world), pick(self._rng, (2, 3, 5))
            injector.begin(self._faults)
            await self._offer(factor, FAULTS_S)
            await injector.end_all()
            until_ns = world.loop.now_ns + RECOVERS_S * S
            while (share := await self._offer(factor, 3 * TIMEOUT_S)) < 0.85:
                assert world.loop.now_ns < until_ns, f"{SERVES}: {share:.0%} at {factor} times that rate"
            await self._check_burst()
            self._check_effects(await self._senders[0].query(None, timeout_s=RECOVERS_S))

    async def _new_sender(self, stack: AsyncExitStack) -> Any:
        """Return a node or a new client."""
        world = self.world
        if self._rng.random() < 0.4:
            return pick(self._rng, list(world.hosts.values())).running
        ports = world.client_ports(world.fork())
        client: Client[Any, Any, Any, Any] = Client(world.nodes, machine=Press(None), ports=lambda: ports)
        return await stack.enter_async_context(client)

    async def _call(self, number: int) -> None:
        try:
            await self._senders[number % len(self._senders)].apply(number, timeout_s=TIMEOUT_S)
        except RaftError as error:
            self.errors[number] = error
        else:
            self.errors[number] = None
            self._acknowledged_count += 1

    async def _offer(self, factor: float, seconds: float) -> float:
        """Send `factor` times the possible rate, and return the share of that rate that is acknowledged meanwhile."""
        until_ns, count_before = self.world.loop.now_ns + seconds * S, self._acknowledged_count
        while self.world.loop.now_ns < until_ns:
            self._calls.append(self.world.task(self._call(len(self._calls))))
            await self.world.sleep(2 * self._rng.random() * COMMAND_S / factor)
        return (self._acknowledged_count - count_before) * COMMAND_S / seconds

    async def _check_burst(self) -> None:
        """Check that a burst which nearly fills a timeout is served once the overload is over."""
        await asyncio.gather(*self._calls)
        for sender in self._senders:  # A node may still have a backlog of its own.
            await sender.query(None, timeout_s=RECOVERS_S)
        await self.world.sleep(3 * TIMEOUT_S)
        numbers = range(len(self._calls), len(self._calls) + round(0.8 * TIMEOUT_S / COMMAND_S))
        await asyncio.gather(*map(self._call, numbers))
        errors = [self.errors[number] for number in numbers]
        assert not any(errors), f"{RELEASES}: {errors}"

    def _check_effects(self, applied: list[int]) -> None:
        known = set(applied)
        for number, error in self.errors.items():
            assert not (isinstance(error, NotAppended) and number in known), f"{REFUSED}: {number}, {error!r}"
            assert error is not None or number in known, f"{IN_ORDER}: {number} is missing"
        for sender in range(len(self._senders)):
            own = [number for number in applied if number % len(self._senders) == sender]
            assert own == sorted(set(own)), f"{IN_ORDER}: {own}"
