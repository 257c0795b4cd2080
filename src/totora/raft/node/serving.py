"""`Serving`: passes the connections that the program accepts to its node, from any event loop.

The methods of a connection always run on the event loop that has accepted it, because those of most libraries are not
thread-safe.
"""

import asyncio
from typing import Final

from ...errors import ConfigurationError, NodeStopped
from ...ports import Connection
from ..api.portal import Portal
from ..system.own_network import OwnNetwork, check_connection, close_connection
from ..system.own_stream import TICK_S, awaitable
from ..system.running_loop import current_loop


class _Relayed:
    """Lets the node's event loop use a connection, by relaying each call to the event loop that has accepted it."""

    def __init__(self, connection: Connection) -> None:
        self._connection: Final = connection
        self._home: Final = Portal(asyncio.get_running_loop())

    async def send(self, data: bytes, /) -> object:
        return await self._home.run(lambda: awaitable(self._connection.send(data), "send"))

    async def recv(self) -> bytes | str:
        return await self._home.run(lambda: awaitable(self._connection.recv(), "recv"))

    async def close(self) -> None:
        raise AssertionError("`serve` closes the connection")


class Serving:
    """The implementation of `Node.serve` and `Requests.serve`. It keeps nothing of a stopped node alive."""

    def __init__(self, *, has_dial: bool) -> None:
        self._has_dial: Final = has_dial
        self._started: tuple[OwnNetwork, Portal] | None = None

    def start(self, network: OwnNetwork) -> None:
        """Begin to pass connections to this network. Call this on the event loop of the node."""
        self._started = network, Portal(asyncio.get_running_loop())

    async def finish(self) -> None:
        if self._started is not None:
            await self._started[0].finish()

    async def serve(self, connection: Connection, peer: str) -> Exception | None:
        if current_loop() is None:
            raise ConfigurationError("`serve` needs an event loop of asyncio")
        check_connection(connection)
        try:
            error = await self._carry(connection, peer)
        finally:
            await close_connection(connection)
        if isinstance(error, ConfigurationError):
            raise error
        return error

    async def _carry(self, connection: Connection, peer: str) -> Exception | None:
        if not self._has_dial:
            raise ConfigurationError("this node uses only its own port: give it dial= to serve connections")
        if self._started is None:
            return NodeStopped(ConfigurationError("it was not started yet"))
        network, portal = self._started
        portal.require_process()
        if portal.is_here:
            return await network.serve(connection, peer)
        relayed = _Relayed(connection)
        served = asyncio.ensure_future(portal.run(lambda: network.serve(relayed, peer)))
        try:
            # Poll whether the node's event loop still runs, because it drops unfinished calls silently when it ends.
            while portal.is_running and not served.done():
                await asyncio.wait([served], timeout=TICK_S)
            if served.done():
                return served.result()
        except NodeStopped as stopped:
            return stopped
        finally:
            served.cancel()
        if not portal.is_closed and network.is_listening:
            portal.require_loop()
        return NodeStopped(None)
