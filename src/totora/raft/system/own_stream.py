"""`OwnStream`: makes a `Connection` of the program as dependable as the links expect a TCP stream to be.

A connection may stall, accept any amount of data, or drop a message, all without an error. So the bytes travel in
*records*, whose header says how many bytes their sender has sent and received before:

* The first number reveals data that was lost, repeated or reordered.
* The second one limits the data that the connection holds to `WINDOW_BYTES_MAX`.
* Each side sends a record every second, so silence means that the connection or the other side has vanished.

Only a complete record with the right checksum counts, because later records could pass for a lost part of it.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from inspect import isawaitable
from struct import Struct
from typing import Any, Final
from zlib import crc32

from ...errors import ConfigurationError, ProtocolError
from ...ports import Connection, StreamHandler
from .dialling import task_of
from .log_messages import log_event

_HEADER: Final = Struct("!BQQHI")
"""The header of a record: its format, the numbers of bytes sent and received before it, and the size and checksum of
its data.
"""

_FORMAT: Final = 1

RECORD_BYTES_MAX: Final = 64 << 10
"""The maximum size of the data for one `Connection.send`.

Servers for WebSockets and gRPC refuse large messages, and slow lines must not look silent.
"""

WINDOW_BYTES_MAX: Final = 4 << 20
"""The maximum size of the data that was passed to a connection, and that the other side has not confirmed."""

TICK_S: Final = 1.0

SILENT_TICKS_MAX: Final = 5
"""The number of ticks of `TICK_S` without a received record after which a stream counts as lost.

Ticks are counted instead of seconds, so that a pause of this event loop is not blamed on the other side.
"""

CLOSE_TIMEOUT_S: Final = 2.0
"""The timeout for sending the rest of a closed stream, and again for `Connection.close`."""


def awaitable[T](result: Awaitable[T], name: str) -> Awaitable[T]:
    """Return the result of the program's function `name`, or raise ConfigurationError if it cannot be awaited."""
    if not isawaitable(result):
        raise ConfigurationError(f"`{name}` must be asynchronous, but returned {type(result).__name__}")
    return result


class OwnStream:
    """Implements `ports.Stream` over a connection of the program.

    It does not close the connection, which may belong to another event loop.

    is_patient: whether the stream stays open when it is silent, because its handler knows when the other side may be
        busy for long.
    """

    peer_names = None

    def __init__(self, connection: Connection, peer: str, *, is_patient: bool = False) -> None:
        self._is_patient: Final = is_patient
        self._connection: Final = connection
        self.peer: Final = peer
        self._loop: Final = asyncio.get_running_loop()
        self._ended: Final[asyncio.Future[Exception | None]] = self._loop.create_future()
        self._tasks: list[asyncio.Task[None]] = []
        self._close_timer: asyncio.TimerHandle | None = None
        self._silent_ticks = 0

        self._unsent: Final[deque[memoryview]] = deque()
        self._may_send: Final = asyncio.Event()
        self._owes_record = False
        self.buffered_bytes = self._sent_bytes = self._confirmed_bytes = 0
        self._awaited: Final[deque[tuple[int, asyncio.Future[None]]]] = deque()
        """The futures of `sent`, each with the value of `_sent_bytes` that it waits for."""

        self._header: Final = bytearray()
        self._data = bytearray()
        self._missing_bytes = self._checksum = 0
        """How many bytes of the arriving record's data are still missing, and the checksum that the data must have."""
        self.received_bytes = self._reported_bytes = 0

    # -- ports.Stream

    def write(self, parts: Sequence[bytes]) -> None:
        if self._close_timer is None and not self._ended.done():
            self._unsent.extend(map(memoryview, parts))
            self.buffered_bytes += sum(map(len, parts))
            self._may_send.set()

    def close(self) -> None:
        if self._close_timer is None and not self._ended.done():
            self._close_timer = self._loop.call_later(CLOSE_TIMEOUT_S, self.abort)
            self._may_send.set()

    def abort(self) -> None:
        self._end(None)

    def sent(self) -> asyncio.Future[None]:
        """Return a future that is done when `Connection.send` has returned for all written data, or the stream has
        ended.
        """
        future: asyncio.Future[None] = self._loop.create_future()
        if self.buffered_bytes:
            self._awaited.append((self._sent_bytes + self.buffered_bytes, future))
        else:
            future.set_result(None)
        return future

    # -- life

    async def run(self, handler: StreamHandler) -> Exception | None:
        """Send and receive until the stream ends. Returns the error, or None if one side has closed it.

        The caller must tell the handler that the stream is lost.
        """
        jobs = self._send, lambda: self._receive(handler), self._tick
        self._tasks = [task_of(self._end_after(job)) for job in jobs]
        try:
            self._call(handler.connected, self)
            return await self._ended
        finally:
            self.abort()

    async def _end_after(self, job: Callable[[], Awaitable[None]]) -> None:
        try:
            await job()
        except Exception as error:  # Each library has its own errors for a broken connection.
            self._end(error)
        finally:
            self.abort()

    def _end(self, error: Exception | None) -> None:
        if self._loop.is_closed():
            # Nothing can be scheduled any more. This happens when the tasks of a node that was never stopped are
            # collected.
            return
        if not self._ended.done():
            self._ended.set_result(error)
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()
        if self._close_timer is not None:
            self._close_timer.cancel()
        self._unsent.clear()
        self.buffered_bytes = 0
        while self._awaited:
            self._awaited.popleft()[1].set_result(None)

    def _call[T](self, callback: Callable[[T], None], argument: T) -> None:
        """Call a method of the handler. If it raises an error, log that and abort the stream.

        An error in a handler is a bug, so it must not pass for an error of the connection.
        """
        try:
            callback(argument)
        except Exception as error:
            log_event(logging.ERROR, "stream_failed", {"peer": self.peer}, error=error)
            self.abort()

    async def _tick(self) -> None:
        while self._is_patient or self._silent_ticks <= SILENT_TICKS_MAX:
            await asyncio.sleep(TICK_S)
            self._silent_ticks += 1
            # Stop sending keepalive records after a long silence, because they would only pile up in the connection.
            if self._silent_ticks <= SILENT_TICKS_MAX:
                self._owe_record()
        raise TimeoutError(f"nothing has arrived for {SILENT_TICKS_MAX * TICK_S:g} s")

    # -- sending

    def _owe_record(self) -> None:
        self._owes_record = True
        self._may_send.set()

    async def _send(self) -> None:
        while not self._ended.done() and (self._unsent or self._close_timer is None):
            room_bytes = WINDOW_BYTES_MAX - (self._sent_bytes - self._confirmed_bytes)
            if self._owes_record or (self._unsent and room_bytes):
                await awaitable(self._connection.send(self._next_record(room_bytes)), "send")
                while self._awaited and self._awaited[0][0] <= self._sent_bytes:
                    self._awaited.popleft()[1].set_result(None)
            else:
                self._may_send.clear()
                await self._may_send.wait()

    def _next_record(self, room_bytes: int) -> bytes:
        size_bytes = min(self.buffered_bytes, room_bytes, RECORD_BYTES_MAX - _HEADER.size)
        parts: list[bytes | memoryview] = []
        left_bytes = size_bytes
        while self._unsent and len(self._unsent[0]) <= left_bytes:
            left_bytes -= len(self._unsent[0])
            parts.append(self._unsent.popleft())
        if left_bytes:
            parts.append(self._unsent[0][:left_bytes])
            self._unsent[0] = self._unsent[0][left_bytes:]
        data = b"".join(parts)
        header = _HEADER.pack(_FORMAT, self._sent_bytes, self.received_bytes, size_bytes, crc32(data))
        self.buffered_bytes -= size_bytes
        self._sent_bytes += size_bytes
        self._reported_bytes, self._owes_record = self.received_bytes, False
        return header + data

    # -- receiving

    async def _receive(self, handler: StreamHandler) -> None:
        while not self._ended.done() and (data := await awaitable(self._connection.recv(), "recv")):
            rest = self._view_of(data)
            while rest and not self._ended.done():
                rest = self._take_data(rest, handler) if self._missing_bytes else self._take_header(rest)
            if self.received_bytes - self._reported_bytes >= WINDOW_BYTES_MAX // 4:
                self._owe_record()

    def _view_of(self, data: Any) -> memoryview:
        try:
            return memoryview(data)
        except TypeError:
            raise ProtocolError(self.peer, f"`recv` returned {type(data).__name__}, not bytes") from None

    def _take_data(self, arrived: memoryview, handler: StreamHandler) -> memoryview:
        """Consume the data of the current record, and pass it to the handler once it is complete.

        Returns the bytes after this record. Raises ProtocolError for a wrong checksum.
        """
        piece = arrived[: self._missing_bytes]
        self._missing_bytes -= len(piece)
        self._data += piece
        if not self._missing_bytes:
            data, self._data = memoryview(self._data), bytearray()
            if crc32(data) != self._checksum:
                raise ProtocolError(self.peer, "the connection has lost, repeated or reordered data")
            self._silent_ticks = 0
            self.received_bytes += len(data)
            self._call(handler.received, data)
        return arrived[len(piece) :]

    def _take_header(self, arrived: memoryview) -> memoryview:
        """Consume the next record's header, and return the bytes after it. Raises ProtocolError if it is invalid."""
        needed_bytes = _HEADER.size - len(self._header)
        self._header.extend(arrived[:needed_bytes])
        if self._header[0] != _FORMAT:
            raise ProtocolError(self.peer, "these bytes do not come from `dial` or `serve` of totora")
        if len(self._header) == _HEADER.size:
            _, offset, confirmed_bytes, self._missing_bytes, self._checksum = _HEADER.unpack(self._header)
            self._header.clear()
            is_in_order = self._confirmed_bytes <= confirmed_bytes <= self._sent_bytes
            if offset != self.received_bytes or not is_in_order:
                raise ProtocolError(self.peer, "the connection has lost, repeated or reordered data")
            self._confirmed_bytes = confirmed_bytes
            if not self._missing_bytes:
                self._silent_ticks = 0
            if self._unsent:
                self._may_send.set()
        return arrived[needed_bytes:]
