"""`OwnNetwork`: streams over connections that the program opens with `dial`, and passes to `serve`."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import copy_context
from typing import Any, Final

from ...class_names import encoded_as
from ...config import Settings
from ...errors import ConfigurationError, NodeStopped
from ...ports import Connection, Datagrams, Dial, Listener, Network, StreamHandler
from ...types import Address, format_address
from .dialling import task_of
from .network import CONNECT_TIMEOUT_S
from .own_stream import CLOSE_TIMEOUT_S, OwnStream, awaitable

CAUSE_CHARS_MAX: Final = 200


@encoded_as("totora.raft.system.own_network:DialFailed")
class DialFailed(Exception):
    """Why a connection of `dial` never got an answer. The text continues a sentence that begins with the other node."""


def check_dial(
    dial: object, authenticated: object, settings: Settings, *, ports: object, tls: object
) -> None:
    """Check that `dial` fits the other arguments of a node or client, and raise ConfigurationError otherwise.

    tls: the `tls` argument, or None if that is for a TCP port that the node opens as well.
    """
    if dial is None:
        if authenticated:
            raise ConfigurationError("authenticated=True concerns only the connections of dial=: omit it")
    elif not callable(dial):
        raise ConfigurationError(f"dial is a function that opens a connection, not {type(dial).__name__}")
    elif settings.transport == "udp":
        raise ConfigurationError("dial= carries no datagrams: omit transport='udp'")
    elif tls is not None:
        raise ConfigurationError(
            "tls= does not encrypt the connections of dial=: omit it, and encrypt them there"
        )
    elif ports is not None:
        raise ConfigurationError("ports= has a network of its own: omit it or dial=")
    elif authenticated is not True:
        # Even loopback addresses are not safe here, because the program's server may listen on others, or behind a
        # proxy.
        raise ConfigurationError(
            "whoever reaches `serve` can read and change all data, even with loopback addresses: check who is at "
            "the other end of each connection, and state that with authenticated=True"
        )


def check_connection(connection: object) -> None:
    """Check that the program's connection has `send`, `recv` and `close`, and raise ConfigurationError otherwise."""
    for name in "send", "recv", "close":
        if not callable(getattr(connection, name, None)):
            raise ConfigurationError(
                f"a connection needs send(), recv() and close(), but {type(connection).__name__} has no {name}()"
            )


async def close_connection(connection: Connection) -> None:
    # Errors are ignored, because the connection may already be broken.
    with suppress(Exception):
        async with asyncio.timeout(CLOSE_TIMEOUT_S):
            await connection.close()


def _cause(error: BaseException) -> str:
    """Describe an error briefly and without control characters, because it may quote the other side in a terminal."""
    text = f"{type(error).__name__}: {error}".removesuffix(": ")[:CAUSE_CHARS_MAX]
    return "".join(char if char.isprintable() else " " for char in text)


def _unanswered(error: Exception | None) -> DialFailed:
    cause = "" if error is None else f" ({_cause(error)})"
    return DialFailed(
        f"does not answer over the connection{cause}: its program must be running and responsive, admit the "
        "connection, and pass it to `serve`"
    )


class _Listener:
    """The listener for the connections that the program passes to `serve`.

    port: the node's additional TCP listener, or None if it has none.
    """

    def __init__(self, address: Address, accept: Callable[[], StreamHandler], port: Listener | None) -> None:
        self.address: Final = address if port is None else port.address
        self.accept: Callable[[], StreamHandler] | None = accept
        self._port = port

    def close(self) -> None:
        port, self._port, self.accept = self._port, None, None
        if port is not None:
            port.close()


class OwnNetwork:
    """Implements `ports.Network` with connections that the program provides. Call `finish` last.

    tcp: a network in which `listen` also binds its address, for the command `totora`. With None, no port is opened.
    is_patient: whether a dialled stream stays open when it is silent. This is for clients, which judge their nodes
        themselves.
    """

    def __init__(self, dial: Dial, tcp: Network | None = None, *, is_patient: bool = False) -> None:
        self._is_patient: Final = is_patient
        self._dial: Final = dial
        self._tcp: Final = tcp
        self._listener: _Listener | None = None
        self._context: Final = copy_context()
        """The context variables at the creation of the network, with which connections are opened.

        Otherwise a connection would keep the variables of the caller that first needs it alive.
        """
        self._tasks: Final[set[asyncio.Task[Any]]] = set()
        self._streams: Final[set[OwnStream]] = set()
        self._dial_timeouts: Final[set[asyncio.Timeout]] = set()
        self._is_finished = False

    async def listen(self, address: Address, accept: Callable[[], StreamHandler]) -> Listener:
        port = None if self._tcp is None else await self._tcp.listen(address, accept)
        self._listener = _Listener(address, accept, port)
        return self._listener

    @property
    def is_listening(self) -> bool:
        return self._listener is not None and self._listener.accept is not None

    def datagrams(self, address: Address, received: Callable[[Address, bytes], None]) -> Awaitable[Datagrams]:
        raise AssertionError("`check_dial` refuses UDP")

    def connect(self, address: Address, handler: StreamHandler) -> None:
        _ = self._spawn(self._connect(address, handler))

    def serve(self, connection: Connection, peer: str) -> asyncio.Future[Exception | None]:
        """Carry an accepted connection until it ends, and return the reason. The caller closes it."""
        if self.is_listening:
            return self._spawn(self._serve(connection, peer))
        # The node has stopped and its event loop may be about to end, so return a finished future instead of a task.
        refused: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        refused.set_result(NodeStopped(None))
        return refused

    async def finish(self) -> None:
        """End all streams, and wait until their connections are closed. The event loop may end directly after a stop."""
        self._is_finished = True
        for timeout in self._dial_timeouts:
            if not timeout.expired():
                timeout.reschedule(0)
        for stream in self._streams:
            stream.close()
        if self._tasks:
            # The wait is limited, so that a user's function that ignores its cancellation cannot prevent the stop.
            await asyncio.wait(self._tasks, timeout=3 * CLOSE_TIMEOUT_S)

    def _spawn[T](self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = self._context.copy().run(task_of, coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _serve(self, connection: Connection, peer: str) -> Exception | None:
        if self._listener is None or self._listener.accept is None:
            return NodeStopped(None)
        handler = self._listener.accept()
        try:
            error = await self._run(OwnStream(connection, peer), handler)
        except asyncio.CancelledError:
            handler.lost(None)
            raise
        handler.lost(error)
        return error

    async def _connect(self, address: Address, handler: StreamHandler) -> None:
        connection: Connection | None = None
        try:
            connection = await self._open(address)
            check_connection(connection)
            stream = OwnStream(connection, format_address(address), is_patient=self._is_patient)
            error = await self._run(stream, handler)
            if not stream.received_bytes:
                error = _unanswered(error)
        except (ConnectionError, TimeoutError) as unreachable:  # The node is down, which needs no warning.
            error = unreachable
        except (
            Exception,
            asyncio.CancelledError,
        ) as failure:
            # The handler must learn of every failure, or it would wait for ever.
            error = DialFailed(f"cannot be dialled: {_cause(failure)}")
        try:
            handler.lost(error)
        finally:
            if connection is not None:
                await close_connection(connection)

    async def _open(self, address: Address) -> Connection:
        if self._is_finished:
            raise ConnectionAbortedError
        async with asyncio.timeout(CONNECT_TIMEOUT_S) as timeout:
            self._dial_timeouts.add(timeout)
            try:
                return await awaitable(self._dial(address), "dial")
            finally:
                self._dial_timeouts.remove(timeout)

    async def _run(self, stream: OwnStream, handler: StreamHandler) -> Exception | None:
        self._streams.add(stream)
        try:
            return await stream.run(handler)
        finally:
            self._streams.remove(stream)
