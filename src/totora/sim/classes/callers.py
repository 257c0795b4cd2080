"""`CallersWorkload`: the set-up and the clients that the workloads for transactional classes share."""

import random
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from typing import Any, ClassVar, Final, cast

from ...classes.objects import Objects
from ...errors import CommandInterrupted, NodeStopped, NotAppended, OutcomeUnknown, RaftError
from ...trace.history.operations import Operation
from ..env.clock import S
from ..env.gate import Gate
from ..env.sampling import pick
from ..workloads.load import run_inside
from ..world import Host, World

Turn = Callable[[], Coroutine[Any, Any, None]]
"""A coroutine function with the calls that a client makes between two pauses. It runs in the process of a node."""

COMMAND_TIMEOUT_S: Final = 2.0


class CallersWorkload[H: Objects](ABC):
    """The base class of workloads whose clients call replicated objects through random members.

    A turn is what a client does between two pauses. Together they take about `rate_per_s` turns per second.

    The constructor calls `machine`, so a subclass first sets what that needs.

    poll_s: how often a client looks whether its turn has ended.
    failures: the errors that a fault may cause in a call.
    """

    history: Sequence[Operation] = ()
    poll_s: ClassVar[float] = 0.05
    failures: tuple[type[RaftError], ...] = (NotAppended, OutcomeUnknown, NodeStopped)

    def __init__(self, world: World, clients: int, rate_per_s: float) -> None:
        self.world = world
        self.counts: Counter[str] = Counter()
        self._clients, self._pause_s = clients, clients / rate_per_s
        self._handles: dict[Gate, H] = {}
        self._until_ns = 0
        self.entry_type: Any = self.machine().signature.command

    @abstractmethod
    def machine(self) -> Objects:
        """Make the state machine of a node that starts."""

    @abstractmethod
    def _new_handle(self) -> H:
        """Make the objects through which clients call a node. Each start of a node gets new ones."""

    @abstractmethod
    def _turn(self, rng: random.Random, handle: H) -> Turn:
        """Choose the calls that a client makes before its next pause."""

    def _slow_down_calls(self, rng: random.Random, durations_ns: Sequence[int]) -> None:
        """Let each query and each group of commands take a random one of these durations while the clients run.

        This also sets a timeout for commands, so that a call may fail with CommandInterrupted.
        """

        def duration_ns() -> int:
            return pick(rng, durations_ns) if self.world.loop.now_ns < self._until_ns else 0

        self.world.settings = replace(self.world.settings, command_timeout_s=COMMAND_TIMEOUT_S)
        self.failures += (CommandInterrupted,)
        for host in self.world.hosts.values():
            host.query_ns = duration_ns

    def begin(self, seconds: float) -> None:
        self._until_ns = self.world.loop.now_ns + round(seconds * S)
        self._tasks = [self.world.task(self._client(self.world.fork())) for _ in range(self._clients)]

    async def _client(self, rng: random.Random) -> None:
        while self.world.loop.now_ns < self._until_ns:
            if (host := self.world.any_member(rng)) is not None:
                if host.gate not in self._handles:
                    self._handles[host.gate] = self._new_handle()
                    self._handles[host.gate].bind(host.running)
                await run_inside(host, self._turn(rng, self._handles[host.gate]), self.poll_s)
            await self.world.sleep(5 * self._pause_s * rng.random() ** 4)

    async def _count_outcome(self, call: Awaitable[str]) -> None:
        """Await a call, and count its outcome: the name that it returns, or the type of an expected error."""
        try:
            outcome = await call
        except self.failures as error:
            outcome = type(error).__name__
        self.counts[outcome] += 1


def check_equal_replicas(hosts: Sequence[Host]) -> None:
    checksums = [cast(Objects, host.machine).checksums() for host in hosts]
    assert all(each == checksums[0] for each in checksums), f"all replicas are equal: {checksums}"
