"""`Caller`: a client process that works with every workload, and only tells whether its calls get an answer."""

import random
from collections.abc import Awaitable, Callable
from typing import Any, Final

from ...errors import CommandFailed, RaftError
from ...facade.client import Client
from ...state.determinism.checking import inspected
from ..world import World

CALLER_HOST: Final = "caller"
"""The name of the host on which every `Caller` runs. The clients of the workloads have another host."""

SHORT_TIMEOUTS_S: Final = (0.1, 0.3, 0.9, 1.0)


class Caller:
    """A client with the state machine of the nodes. It connects at its first call.

    error: the error of the latest call that got no answer.
    """

    def __init__(self, world: World, rng: random.Random) -> None:
        machine: Any = world.machine()
        ports = world.client_ports(rng, CALLER_HOST)
        has_objects = inspected(machine) is not None
        self._has_machine = machine is not None
        self.client: Final[Client[Any, Any, Any, Any]] = Client(
            world.addresses,
            entry_type=world.entry_type,
            machine=None if machine is None or has_objects else type(machine),
            objects=machine if has_objects else None,
            settings=world.settings,
            ports=lambda: ports,
        )
        self.error: RaftError | None = None

    async def read(self, timeout_s: float) -> bool:
        """Make one linearizable read. Returns whether it got an answer."""
        return await self._call(lambda: self.client.read_index(timeout_s=timeout_s))

    async def write(self, entry: Any, timeout_s: float) -> bool:
        """Send one entry, and wait for its result if there is a state machine. Returns whether it got an answer."""
        send = self.client.apply if self._has_machine else self.client.propose
        return await self._call(lambda: send(entry, timeout_s=timeout_s))

    async def _call(self, send: Callable[[], Awaitable[object]]) -> bool:
        try:
            await send()
        except CommandFailed:
            pass  # The command's own error counts as an answer.
        except RaftError as error:
            self.error = error
            return False
        return True
