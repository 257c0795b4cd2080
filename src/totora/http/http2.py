"""HTTP/2 connections of a server, without I/O (RFC 9113). Section numbers refer to it."""

from collections.abc import Callable
from struct import Struct
from typing import Final, cast

from .buffers import Account
from .exchange import Exchange
from .frames import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME,
    FRAME_BYTES_MAX,
    GOAWAY,
    HEADERS,
    PADDED,
    PING,
    PREFACE,
    PRIORITY,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    WITH_PRIORITY,
    ErrorCode,
    frame,
)
from .header_blocks import HeaderReader, HeadersTooLarge, InvalidBlock
from .protocol import HEADERS_BYTES_MAX, Cancelled, DataReceived, Drained, Ended, HttpConnection, Started
from .responses import WINDOW_BYTES, WINDOW_MAX, Http2Stream, ResponseWriter

STREAMS_MAX: Final = 100_000
"""Requests that a client may have open at the same time. Further ones are refused, and the client can send them again.
Some clients open a stream for each watch. The memory for streams is limited by `Buffers`.
"""

CONTINUATIONS_MAX: Final = 16
"""Maximum number of frames that continue one header block."""

PERIOD_S: Final = 10.0
RESETS_MAX: Final = 20_000
"""The maximum number of requests within `PERIOD_S` that are refused, or that a client cancels before their answer.

They need their own limit, because they cause work but do not count towards `STREAMS_MAX`.
"""

IDLE_FRAMES_MAX: Final = 1_000
"""Maximum number of frames within a period that are part of no request, such as pings, settings and empty data.

The count begins again when data of a request or response is transferred, because some clients send a ping for each
response.
"""

_FRAME_BYTES: Final = FRAME.size
_SETTING: Final = Struct(">HI")
_PUSH, _STREAMS, _WINDOW, _FRAME_SIZE, _HEADERS_SIZE = 2, 3, 4, 5, 6
"""The identifiers of HTTP/2 settings. Setting 1, the table size, is missing because responses use no dynamic table."""

_HELLO: Final = frame(
    SETTINGS,
    0,
    0,
    _SETTING.pack(_STREAMS, STREAMS_MAX) + _SETTING.pack(_HEADERS_SIZE, HEADERS_BYTES_MAX),
) + frame(WINDOW_UPDATE, 0, 0, (WINDOW_BYTES - 65_535).to_bytes(4, "big"))


class _Failed(Exception):
    """The client has violated the protocol or exceeded a limit. The connection ends."""

    def __init__(self, code: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.code = code


class Http2Connection(HttpConnection):
    """The server's side of a connection with HTTP/2."""

    def __init__(self, wake: Callable[[], None], peer: str = "", account: Account | None = None) -> None:
        """Start a connection. `peer` is the common name in the client's certificate, or empty."""
        super().__init__(wake, account)
        self._reader = HeaderReader(peer)
        self._responses = ResponseWriter(wake, self.account)
        self._responses.out.append(_HELLO)
        self._streams = self._responses.streams
        self._last_id = 0
        self._rest = b""
        self._has_preface = self._is_ending = self._is_lost = False
        # The `_block` attributes hold a header block that continues in the next frame.
        self._block: list[bytes] = []
        self._block_id = self._block_flags = 0
        self._received_bytes = 0
        self._pongs: list[bytes] = []
        # These attributes track the current period and its counts for `RESETS_MAX` and `IDLE_FRAMES_MAX`.
        self._now_s = self._period_end_s = 0.0
        self._resets = self._idle_frames = 0

    # -- receiving

    def receive(self, data: bytes, now_s: float) -> None:
        if self.is_closed:
            return
        self._now_s = now_s
        if self._rest:
            data = self._rest + data
        try:
            at = self._receive_frames(data)
        except _Failed as error:
            self._fail(error.code, str(error))
            return
        self._rest = data[at:]
        if not self._rest and not self._block:
            self.waiting_since_s = None
        elif self.waiting_since_s is None or (at and not self._block):
            self.waiting_since_s = now_s

    def _receive_frames(self, data: bytes) -> int:
        """Process all complete frames, and return the position after them."""
        at, end = 0, len(data)
        if not self._has_preface:
            if data[:24] != PREFACE[:end]:
                raise _Failed(ErrorCode.PROTOCOL_ERROR, "the connection begins with invalid data")
            if end < 24:
                return 0
            self._has_preface = True
            at = 24
        while end - at >= _FRAME_BYTES and not self.account.is_closed:
            high, low, kind, flags, id = FRAME.unpack_from(data, at)
            size = high << 8 | low
            if size > FRAME_BYTES_MAX:
                raise _Failed(ErrorCode.FRAME_SIZE_ERROR, f"a frame exceeds {FRAME_BYTES_MAX:,} bytes")
            start = at + _FRAME_BYTES
            if end - start < size:
                break
            at = start + size
            if self._block and kind != CONTINUATION:
                raise _Failed(ErrorCode.PROTOCOL_ERROR, "a header block is incomplete")
            if kind == DATA:
                self._on_data(id & WINDOW_MAX, flags, data[start:at])
            elif kind == HEADERS:
                self._on_headers(id & WINDOW_MAX, flags, data[start:at])
            else:
                self._on_other(kind, id & WINDOW_MAX, flags, data[start:at])
        return at

    def _on_headers(self, id: int, flags: int, block: bytes) -> None:
        if flags & PADDED:
            block = _unpadded(block)
        if flags & WITH_PRIORITY:
            if len(block) < 5:
                raise _Failed(ErrorCode.FRAME_SIZE_ERROR, "a HEADERS frame is too short")
            block = block[5:]
        if flags & END_HEADERS:
            self._on_block(id, flags, block)
        else:
            self._block, self._block_id, self._block_flags = [block], id, flags

    def _on_continuation(self, id: int, flags: int, part: bytes) -> None:
        if not self._block or id != self._block_id:
            raise _Failed(ErrorCode.PROTOCOL_ERROR, "a CONTINUATION frame continues nothing")
        self._block.append(part)
        if len(self._block) > CONTINUATIONS_MAX or sum(map(len, self._block)) > HEADERS_BYTES_MAX:
            raise _Failed(ErrorCode.ENHANCE_YOUR_CALM, "a header block is too large")
        if flags & END_HEADERS:
            block, self._block = b"".join(self._block), []
            self._on_block(id, self._block_flags, block)

    def _on_block(self, id: int, flags: int, block: bytes) -> None:
        """Process the headers of a request, or its trailers."""
        try:
            request = self._reader.read(block)
        except HeadersTooLarge as error:
            raise _Failed(ErrorCode.ENHANCE_YOUR_CALM, str(error)) from None
        except InvalidBlock as error:
            raise _Failed(ErrorCode.COMPRESSION_ERROR, str(error)) from None
        if not id & 1:
            raise _Failed(ErrorCode.PROTOCOL_ERROR, "a request has an invalid stream")
        if id <= self._last_id:
            if request is not None:
                raise _Failed(ErrorCode.PROTOCOL_ERROR, "a request has the stream of an earlier one")
            self._on_trailers(id, flags)
            return
        if self._is_ending:
            return  # The client knows from the GOAWAY frame that it must send the request elsewhere.
        self._last_id = id
        if len(self._streams) >= STREAMS_MAX:
            self._reset(id, ErrorCode.REFUSED_STREAM)
            return
        length = "" if request is None else request.headers.get("content-length", "")
        if request is None or (length and not (length.isdecimal() and len(length) < 20)):
            self._reset(id, ErrorCode.PROTOCOL_ERROR)
            return
        stream = self._streams[id] = Http2Stream(self._responses, id, request)
        if length:
            stream.missing = int(length)
        self._events.append(Started(stream))
        if flags & END_STREAM:
            self._on_end(stream)

    def _on_trailers(self, id: int, flags: int) -> None:
        """End a request at its trailers, whose content is ignored.

        Trailers for a closed stream are no error, because the client may not know yet that it is closed.
        """
        stream = self._streams.get(id)
        if stream is None:
            self._count_idle_frame()
        elif stream.is_received or not flags & END_STREAM:
            self._abandon(stream, ErrorCode.PROTOCOL_ERROR)
        else:
            self._on_end(stream)

    def _on_data(self, id: int, flags: int, data: bytes) -> None:
        size = len(data)
        self._received_bytes += size
        if self._received_bytes > WINDOW_BYTES >> 1:
            # Received data is processed at once, so give the used part of the connection's flow-control window back to
            # the client.
            self._send(WINDOW_UPDATE, 0, 0, self._received_bytes.to_bytes(4, "big"))
            self._received_bytes = 0
        if flags & PADDED:
            data = _unpadded(data)
        stream = self._streams.get(id)
        if stream is None:
            if not (0 < id <= self._last_id or self._is_ending):
                raise _Failed(ErrorCode.PROTOCOL_ERROR, "data belongs to no request")
            if not data:
                self._count_idle_frame()
            # Data for a closed stream is ignored, because the client may have sent it before it learned of the closing.
            return
        if stream.is_received:
            self._abandon(stream, ErrorCode.STREAM_CLOSED)
            return
        stream.room -= size
        if stream.room < 0:
            raise _Failed(ErrorCode.FLOW_CONTROL_ERROR, "a request exceeds its window")
        if stream.missing >= 0:
            stream.missing -= len(data)
            if stream.missing < 0:
                self._abandon(stream, ErrorCode.PROTOCOL_ERROR)
                return
        if data:
            self._idle_frames = 0
            stream.keep(stream.body_bytes + len(data))
            self._events.append(DataReceived(stream, data))
        elif not flags & END_STREAM:
            self._count_idle_frame()
        if flags & END_STREAM:
            self._on_end(stream)
        else:
            stream.update_window()

    def _on_end(self, stream: Http2Stream) -> None:
        if stream.missing > 0:
            self._abandon(stream, ErrorCode.PROTOCOL_ERROR)
            return
        stream.is_received = True
        self._events.append(Ended(stream))

    def _on_other(self, kind: int, id: int, flags: int, data: bytes) -> None:
        if kind == WINDOW_UPDATE:
            self._on_window(id, data)
        elif kind == RST_STREAM:
            self._on_reset(id, data)
        elif kind == CONTINUATION:
            self._on_continuation(id, flags, data)
        else:
            self._count_idle_frame()
            if kind == PING:
                _check(id == 0, len(data) == 8, "PING")
                if not flags & ACK:
                    # Some clients send a ping for each response. Delay the answer to the ping, so that it can be sent
                    # together with the next response.
                    self._pongs.append(frame(PING, ACK, 0, data))
                    self.has_late_output = True
            elif kind == SETTINGS:
                _check(id == 0, len(data) % 6 == 0 and not (flags & ACK and data), "SETTINGS")
                if not flags & ACK:
                    self._on_settings(data)
            elif kind == PUSH_PROMISE:
                raise _Failed(ErrorCode.PROTOCOL_ERROR, "clients send no PUSH_PROMISE frames")
            elif kind == PRIORITY:
                _check(id > 0, len(data) == 5, "PRIORITY")
            elif kind == GOAWAY:
                # GOAWAY needs no further action, because the client will close the connection.
                _check(id == 0, len(data) >= 8, "GOAWAY")
            # Unknown frames have no effect.

    def _on_settings(self, data: bytes) -> None:
        responses = self._responses
        # Only the last value of each setting is used: a frame could change all windows thousands of times.
        for name, value in dict(_SETTING.iter_unpack(data)).items():
            if name == _WINDOW:
                if value > WINDOW_MAX:
                    raise _Failed(ErrorCode.FLOW_CONTROL_ERROR, "the initial window is too large")
                change, responses.initial_window = value - responses.initial_window, value
                # This frame counts several times towards `IDLE_FRAMES_MAX`, because it changes the window of every
                # stream.
                self._idle_frames += len(self._streams) // 100
                for stream in self._streams.values():
                    self._widen(stream, change)
            elif name == _FRAME_SIZE:
                if not FRAME_BYTES_MAX <= value < 1 << 24:
                    raise _Failed(ErrorCode.PROTOCOL_ERROR, "the maximum frame size is invalid")
                responses.frame_bytes_max = value
            elif name == _PUSH and value > 1:
                raise _Failed(ErrorCode.PROTOCOL_ERROR, "the setting for pushed responses is invalid")
        self._send(SETTINGS, ACK, 0, b"")

    def _on_window(self, id: int, data: bytes) -> None:
        _check(True, len(data) == 4, "WINDOW_UPDATE")
        # Updates for open streams do not count towards `IDLE_FRAMES_MAX`, because thousands of streams can need a
        # larger window at the same time.
        if id not in self._streams:
            self._count_idle_frame()
        change = int.from_bytes(data, "big") & WINDOW_MAX
        if not change:
            raise _Failed(ErrorCode.PROTOCOL_ERROR, "a WINDOW_UPDATE frame changes nothing")
        if not id:
            self._responses.window += change
            if self._responses.window > WINDOW_MAX:
                raise _Failed(ErrorCode.FLOW_CONTROL_ERROR, "the window is too large")
        elif id in self._streams:
            self._widen(self._streams[id], change)
        elif id > self._last_id and not self._is_ending:
            raise _Failed(ErrorCode.PROTOCOL_ERROR, "a WINDOW_UPDATE frame belongs to no request")

    def _widen(self, stream: Http2Stream, change: int) -> None:
        self._responses.widen(stream, change)
        if stream.window > WINDOW_MAX:
            raise _Failed(ErrorCode.FLOW_CONTROL_ERROR, "the window of a stream is too large")

    def _on_reset(self, id: int, data: bytes) -> None:
        _check(0 < id <= self._last_id or self._is_ending, len(data) == 4, "RST_STREAM")
        stream = self._streams.get(id)
        if stream is not None:
            if not stream.is_answered:
                self._count_reset()
            self._responses.close(stream)
            self._events.append(Cancelled(stream))

    # -- limits

    def _count_idle_frame(self) -> None:
        self._begin_period()
        if self._responses.has_sent:
            self._responses.has_sent = False
            self._idle_frames = 0
        self._idle_frames += 1
        if self._idle_frames > IDLE_FRAMES_MAX:
            raise _Failed(ErrorCode.ENHANCE_YOUR_CALM, "too many frames are part of no request")

    def _count_reset(self) -> None:
        self._begin_period()
        self._resets += 1
        if self._resets > RESETS_MAX:
            raise _Failed(ErrorCode.ENHANCE_YOUR_CALM, "too many requests were cancelled")

    def _begin_period(self) -> None:
        if self._now_s >= self._period_end_s:
            self._period_end_s = self._now_s + PERIOD_S
            self._resets = self._idle_frames = 0

    # -- ends

    def _reset(self, id: int, code: ErrorCode) -> None:
        self._responses.reset(id, code)
        self._count_reset()

    def _abandon(self, stream: Http2Stream, code: ErrorCode) -> None:
        """End an invalid request."""
        self._responses.close(stream)
        self._events.append(Cancelled(stream))
        self._reset(stream.id, code)

    def _fail(self, code: ErrorCode, text: str) -> None:
        """End the connection and tell the client why."""
        self._send(GOAWAY, 0, 0, self._last_id.to_bytes(4, "big") + code.to_bytes(4, "big") + text.encode())
        self.lose()

    def lose(self) -> None:
        self._is_lost = True
        for stream in list(self._streams.values()):
            self._responses.close(stream)
            self._events.append(Cancelled(stream))

    def discard(self) -> None:
        self._responses.out.clear()

    def shut_down(self) -> None:
        if not self._is_ending:
            self._is_ending = True
            self._send(GOAWAY, 0, 0, self._last_id.to_bytes(4, "big") + bytes(4))

    @property
    def is_closed(self) -> bool:
        return self._is_lost or (self._is_ending and not self._streams)

    @property
    def is_serving(self) -> bool:
        return any(each.is_received or each.is_begun or each.is_paused for each in self._streams.values())

    def fail(self, exchange: Exchange) -> None:
        stream = cast(Http2Stream, exchange)
        if stream.is_closed:
            return
        if stream.is_begun:
            self._responses.close(stream)
            self._responses.reset(stream.id, ErrorCode.INTERNAL_ERROR)
            self.wake()
        else:
            stream.reply(500, (), b"")

    # -- sending

    def _send(self, kind: int, flags: int, id: int, data: bytes) -> None:
        self._responses.out.append(frame(kind, flags, id, data))

    def send_continue(self, exchange: Exchange) -> None:
        stream = cast(Http2Stream, exchange)
        if not (stream.is_begun or stream.is_received or stream.is_closed):
            self._responses.send_fields(stream, 100, ())

    def output(self) -> bytes:
        responses = self._responses
        data = responses.output(is_blocked=self.is_blocked)
        if responses.drained:
            self._events += map(Drained, responses.drained)
            responses.drained.clear()
        return self.late_output() + data if data and self.has_late_output else data

    def late_output(self) -> bytes:
        data = b"".join(self._pongs)
        self._pongs.clear()
        self.has_late_output = False
        return data

    @property
    def has_more(self) -> bool:
        return self._responses.has_more


def _unpadded(data: bytes) -> bytes:
    if not data or data[0] >= len(data):
        raise _Failed(ErrorCode.PROTOCOL_ERROR, "the padding is longer than the frame")
    return data[1 : len(data) - data[0]]


def _check(is_on_stream: bool, has_size: bool, name: str) -> None:
    if not is_on_stream:
        raise _Failed(ErrorCode.PROTOCOL_ERROR, f"a {name} frame belongs to an invalid stream")
    if not has_size:
        raise _Failed(ErrorCode.FRAME_SIZE_ERROR, f"a {name} frame has an invalid size")
