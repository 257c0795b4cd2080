"""`Load`: keeps the state machine of the leader busy for a long period, with commands that take simulated time."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final

from ..env.clock import MS, S
from ..env.gate import Gate
from ..world import Host, World

COMMAND_NS: Final = 15 * MS
"""The simulated duration of each command. All hosts wait meanwhile, so longer commands would cause elections."""

STREAMS: Final = 4
GROUP: Final = 24
"""The number of commands that each of the `STREAMS` sends at once. A commit takes as long as about 20 commands."""

POLL_S: Final = 0.01


class Load:
    """Keeps the leader busy with slow commands during the last part of a run.

    work: sends one command through a node, and ignores its errors. The command must call `spend`.
    """

    def __init__(self, world: World, work: Callable[[Host], Awaitable[object]]) -> None:
        self._world, self._work, self._rng = world, work, world.fork()
        self._until_ns = 0

    async def run(self, seconds: float) -> None:
        """Keep a backlog of about a second during the last part of this time."""
        self._until_ns = self._world.loop.now_ns + round(seconds * S)
        await self._world.sleep((0.4 + 0.3 * self._rng.random()) * seconds)
        await asyncio.gather(*(self._stream(0.2 * number) for number in range(STREAMS)))

    def spend(self) -> None:
        """Let the current command take `COMMAND_NS` if it runs on the leader.

        Followers take no time, because all simulated hosts share one processor.
        """
        if self._world.loop.now_ns < self._until_ns and any(
            host.gate is Gate.inside() and host.role == "leader" for host in self._world.hosts.values()
        ):
            self._world.loop.spend(COMMAND_NS)

    async def _stream(self, delay_s: float) -> None:
        await self._world.sleep(delay_s)
        while self._world.loop.now_ns < self._until_ns:
            if (host := self._world.leader()) is not None:
                await run_inside(host, partial(self._send_group, host), POLL_S)
            await self._world.sleep(POLL_S)

    async def _send_group(self, host: Host) -> None:
        await asyncio.gather(*(self._work(host) for _ in range(GROUP)))


async def run_inside(host: Host, what: Callable[[], Coroutine[Any, Any, None]], poll_s: float) -> None:
    """Run a coroutine in the process of a node, and wait until it ends or the node crashes."""
    gate, begun = host.gate, list[asyncio.Task[None]]()
    gate.enter(lambda: begun.append(host.world.task(what())))
    while not gate.crashed and not (begun and begun[0].done()):
        await host.world.sleep(poll_s)
