"""Responses of HTTP/2, and their flow control (RFC 9113, section 5.2): data waits until the client is ready for it."""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from .backlog import Backlog
from .buffers import SMALL_BYTES, Account
from .exchange import Exchange, Headers, Request
from .frames import (
    DATA,
    END_STREAM,
    FRAME,
    FRAME_BYTES_MAX,
    RST_STREAM,
    WINDOW_UPDATE,
    ErrorCode,
    frame,
    header_frames,
)
from .header_blocks import NO_TABLE, Fields
from .protocol import FULL_BYTES, OUTPUT_BYTES

WINDOW_MAX: Final = (1 << 31) - 1

FIRST_WINDOW_BYTES: Final = 65_535
"""How much of a request a client may send without permission: the default of the protocol."""

WINDOW_BYTES: Final = 1 << 20
"""The flow-control window of a connection, and of a large request for which the server has memory.

Only streams wait for memory. If a connection did, all its requests could remain incomplete.
"""


class Http2Stream(Exchange):
    """A request and its response.

    number: the ID of the stream, as frames contain it.
    window: how much data the client accepts.
    """

    def __init__(self, responses: ResponseWriter, id: int, request: Request) -> None:
        Exchange.__init__(self, request, responses.account)
        self.responses = responses
        self.id = id
        self.number = id.to_bytes(4, "big")
        self.window = responses.initial_window
        self.room = FIRST_WINDOW_BYTES
        """The number of bytes that flow control still allows the client to send on this stream."""
        self.missing = -1
        """How much of the body has not arrived, if the request says how long it is."""
        self.is_answered = False
        """Whether the client was sent data."""
        self.waiting: Backlog | None = None
        """The data of the response that the client is not ready for. The frames in `last` follow it, and end it."""
        self.last = b""
        self.was_full = False

    def begin(self, status: int, headers: Headers = ()) -> None:
        if not self.is_closed:
            assert not self.is_begun, "a response begins once"
            self.responses.send_fields(self, status, tuple(headers))
            self.is_begun = True
            self.keep(0)
            self.responses.wake()

    def write(self, data: bytes) -> None:
        if not self.is_closed and data:
            assert self.is_begun, "data follows the headers"
            assert not self.last, "nothing follows the end"
            if self.request.method != "HEAD":
                self.responses.send_data(self, data)
                self.responses.wake()

    def end(self, trailers: Headers = ()) -> None:
        if not self.is_closed:
            assert self.is_begun, "a response ends after its headers"
            assert not self.last, "a response ends once"
            self.responses.send_end(self, tuple(trailers))
            self.release()
            self.responses.wake()

    def reply(self, status: int, headers: Headers, data: bytes, trailers: Headers = ()) -> None:
        if self.is_closed:
            return
        assert not self.is_begun, "a response begins once"
        responses = self.responses
        trailers = tuple(trailers)
        if self.request.method == "HEAD":
            data = b""
        responses.send_fields(self, status, tuple(headers), 0 if data or trailers else END_STREAM)
        self.is_begun = True
        if data:
            responses.send_data(self, data, 0 if trailers else END_STREAM)
        if trailers:
            responses.send_end(self, trailers)
        # Free the handler's callbacks now, because the client may take long to read the response.
        self.release()
        if not self.is_closed:
            self.keep(0)
        responses.wake()

    @property
    def is_full(self) -> bool:
        if self.waiting is None or self.waiting.size_bytes < FULL_BYTES:
            return False
        self.was_full = True
        return True

    def report_drained(self) -> None:
        self.responses.drained.append(self)
        self.responses.wake()

    def resume(self) -> None:
        self.is_paused = False
        self.update_window()

    def update_window(self) -> None:
        """Let the client send more if it has used half of its window, unless it must wait."""
        window = WINDOW_BYTES if self.body_bytes > SMALL_BYTES else FIRST_WINDOW_BYTES
        if self.room < window >> 1 and not (self.is_paused or self.is_received):
            self.responses.out.append(
                frame(WINDOW_UPDATE, 0, self.id, (window - self.room).to_bytes(4, "big"))
            )
            self.room = window
            self.responses.wake()


class ResponseWriter:
    """Collects the frames that the server sends on one connection, within the limits of flow control.

    out: the data to send next. Frames that are not part of a response can be appended.
    streams: the open requests.
    window: how much data the client accepts on all streams together.
    drained: streams whose `on_drained` must be called.
    has_sent: whether data was sent since the connection has set this to false.
    """

    def __init__(self, wake: Callable[[], None], account: Account) -> None:
        self.wake, self.account = wake, account
        self.out: list[bytes | memoryview] = []
        self.streams: dict[int, Http2Stream] = {}
        self.window = self.initial_window = FIRST_WINDOW_BYTES
        self.frame_bytes_max = FRAME_BYTES_MAX
        self.drained: list[Http2Stream] = []
        self.has_sent = False
        self._room = OUTPUT_BYTES
        self._start = NO_TABLE
        self._queue: OrderedDict[Http2Stream, None] = OrderedDict()

    def send_fields(self, stream: Http2Stream, status: int, fields: Fields, flags: int = 0) -> None:
        """Send headers."""
        self.out.append(stream.number.join(header_frames(status, fields, flags, self._start)))
        self._start = b""
        if flags:
            self._finish(stream)

    def send_data(self, stream: Http2Stream, data: bytes, flags: int = 0) -> None:
        """Send data of a response, or queue it until the client is ready for it."""
        size = len(data)
        if (
            size <= self.frame_bytes_max
            and size <= stream.window
            and size <= self.window
            and size <= self._room
            and not stream.waiting
        ):
            self._send(stream, data, size, flags)
            if flags:
                self._finish(stream)
        else:
            if stream.waiting is None:
                stream.waiting = Backlog(self.account)
            stream.waiting.add(data)
            if flags:
                stream.last = frame(DATA, flags, stream.id, b"")
            self._enqueue(stream)

    def _send(self, stream: Http2Stream, data: bytes | memoryview, size: int, flags: int) -> None:
        stream.window -= size
        self.window -= size
        self._room -= size
        self.has_sent = stream.is_answered = True
        self.out += FRAME.pack(size >> 8, size & 255, DATA, flags, stream.id), data

    def send_end(self, stream: Http2Stream, trailers: Fields) -> None:
        """End a response after its data."""
        if trailers:
            stream.last = stream.number.join(header_frames(0, trailers, END_STREAM))
        else:
            stream.last = frame(DATA, END_STREAM, stream.id, b"")
        if not stream.waiting:
            self.out.append(stream.last)
            self._finish(stream)

    def _finish(self, stream: Http2Stream) -> None:
        if not stream.is_received:
            # Tell the client that it need not send the rest of the request (RFC 9113, section 8.1).
            self.reset(stream.id, ErrorCode.NO_ERROR)
        self.close(stream)

    def reset(self, id: int, code: ErrorCode) -> None:
        """Tell the client that a request has ended."""
        self.out.append(frame(RST_STREAM, 0, id, code.to_bytes(4, "big")))

    def close(self, stream: Http2Stream) -> None:
        """Send nothing more of a response."""
        del self.streams[stream.id]
        stream.close()
        if stream.waiting:
            stream.waiting.clear()
            self._queue.pop(stream, None)

    # -- flow control

    def widen(self, stream: Http2Stream, change: int) -> None:
        """Change the flow-control window of a stream, and queue its waiting data if the window allows some."""
        stream.window += change
        self._enqueue(stream)

    def _enqueue(self, stream: Http2Stream) -> None:
        if stream.waiting and stream.window > 0:
            self._queue[stream] = None

    @property
    def has_more(self) -> bool:
        """Whether `output` would return more."""
        return bool(self.out or (self._queue and self.window > 0))

    def output(self, *, is_blocked: bool) -> bytes:
        """Return the next data to send.

        While `is_blocked`, the client reads too slowly, so waiting data is held back.
        """
        if self._queue and not is_blocked:
            self._send_waiting()
        data = b"".join(self.out)
        self.out.clear()
        self._room = 0 if is_blocked else OUTPUT_BYTES
        return data

    def _send_waiting(self) -> None:
        """Send waiting data, one frame of each stream after the other."""
        room = OUTPUT_BYTES
        while self._queue and self.window > 0 and room > 0:
            stream, _ = self._queue.popitem(last=False)
            if not stream.waiting or stream.window <= 0:
                continue
            part = stream.waiting.take(min(self.frame_bytes_max, stream.window, self.window, OUTPUT_BYTES))
            self._send(stream, part, len(part), 0)
            room -= len(part)
            if stream.waiting:
                self._enqueue(stream)
            elif stream.last:
                self.out.append(stream.last)
                self._finish(stream)
                continue
            if stream.was_full and stream.waiting.size_bytes <= FULL_BYTES // 2:
                stream.was_full = False
                self.drained.append(stream)
