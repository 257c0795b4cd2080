"""Tests HTTP/2 without a network: with the library h2 as client, and with frames that it would not send."""

from collections.abc import Callable
from itertools import pairwise
from typing import Final

import h2.connection
import h2.events
import h2.settings
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.http.frames import AT_ANY_SPEED, PREFACE, REQUEST, Log, errors, frames_in, headers, opened, raw
from totora.http import http2
from totora.http.frames import ErrorCode
from totora.http.http2 import Http2Connection
from totora.http.protocol import FULL_BYTES, OUTPUT_BYTES

CALM: Final = ErrorCode.ENHANCE_YOUR_CALM


def window(id: int, size: int) -> bytes:
    return raw(8, 0, id, size.to_bytes(4, "big"))


# -- requests


def test_request_arrives_in_parts_and_gets_its_response() -> None:
    connection = opened()
    log = Log(connection)
    connection.receive(headers(1), 0.0)
    connection.receive(raw(0, 0, 1, b"ab") + raw(0, 1, 1, b"c"), 0.0)
    assert log.read().events[1:] == [(0, "data", b"abc"), (0, "ended", b"")]
    log.exchanges[0].reply(200, [("Content-Type", "text/plain")], b"body", [("x-end", "1")])
    assert [frame[:3] for frame in frames_in(connection.output())] == [(1, 4, 1), (0, 0, 1), (1, 5, 1)]


def test_path_has_a_query_and_repeated_headers_are_joined() -> None:
    connection = opened()
    fields = (*REQUEST[:2], (":path", "/a?b=c?d"), ("x", "1"), ("x", "2"), ("cookie", "a"), ("cookie", "b"))
    connection.receive(headers(1, *fields, ends=True), 0.0)
    request = Log(connection).read().exchanges[0].request
    assert (request.method, request.path, request.query) == ("POST", "/a", "b=c?d")
    assert request.headers == {"x": "1, 2", "cookie": "a; b"}


@pytest.mark.parametrize(
    "fields",
    [
        REQUEST[1:],
        REQUEST[:2],
        (*REQUEST, (":path", "/again")),
        (*REQUEST, (":unknown", "1")),
        (*REQUEST[:3], ("x", "1"), REQUEST[3]),
        (*REQUEST, ("Upper", "1")),
        (*REQUEST, ("x", "a\nb")),
        (*REQUEST, ("x", " a")),
        (*REQUEST, ("", "a")),
        (*REQUEST, ("connection", "close")),
        (*REQUEST, ("te", "gzip")),
        (*REQUEST, ("content-length", "-1")),
        (*REQUEST, ("content-length", "9" * 30)),
    ],
)
def test_8_1_1_invalid_headers_end_the_request_only(fields: tuple[tuple[str, str], ...]) -> None:
    connection = opened()
    connection.receive(headers(1, *fields) + headers(3), 0.0)
    assert errors(connection.output()) == [(1, ErrorCode.PROTOCOL_ERROR)]
    assert Log(connection).read().names == ["started"]


@pytest.mark.parametrize("body", [b"", b"ab", b"abcd"])
def test_8_1_1_body_has_the_promised_length(body: bytes) -> None:
    connection = opened()
    connection.receive(headers(1, *REQUEST, ("content-length", "3")) + raw(0, 1, 1, body), 0.0)
    assert errors(connection.output()) == [(1, ErrorCode.PROTOCOL_ERROR)]
    assert Log(connection).read().names[-1] == "cancelled"


def test_padding_priorities_and_continuations_change_nothing() -> None:
    plain, other = opened(), opened()
    block = headers(1)[9:]
    plain.receive(headers(1) + raw(0, 1, 1, b"data"), 0.0)
    other.receive(
        raw(1, 8 | 32, 1, b"\3" + bytes(5) + block[:4] + bytes(3))
        + raw(9, 0, 1, block[4:9])
        + raw(9, 4, 1, block[9:])
        + raw(2, 0, 1, bytes(5))
        + raw(77, 0, 1, b"unknown")
        + raw(0, 9, 1, b"\2data\0\0"),
        0.0,
    )
    assert Log(plain).read().events == Log(other).read().events


def test_trailers_of_a_request_end_it() -> None:
    connection = opened()
    trailers = headers(1, ("x-sum", "1"), ends=True)
    connection.receive(headers(1) + raw(0, 0, 1, b"a") + trailers, 0.0)
    log = Log(connection).read()
    assert log.names == ["started", "data", "ended"]
    log.exchanges[0].reply(200, (), b"")
    connection.receive(trailers, 0.0)
    assert log.read().names == ["started", "data", "ended"]


@pytest.mark.parametrize(
    ("code", "frames"),
    [
        (ErrorCode.PROTOCOL_ERROR, headers(1, ("x-sum", "1"))),
        (ErrorCode.PROTOCOL_ERROR, raw(0, 1, 1) + headers(1, ("x-sum", "1"), ends=True)),
        (ErrorCode.STREAM_CLOSED, raw(0, 1, 1) + raw(0, 0, 1, b"more")),
    ],
)
def test_5_1_nothing_follows_the_end_of_a_request(code: ErrorCode, frames: bytes) -> None:
    connection = opened()
    connection.receive(headers(1) + frames, 0.0)
    assert errors(connection.output()) == [(1, code)]
    assert Log(connection).read().names[-1] == "cancelled"


def test_expect_100_continue() -> None:
    connection = opened()
    connection.receive(headers(1, *REQUEST, ("expect", "100-continue")), 0.0)
    (exchange,) = Log(connection).read().exchanges
    connection.send_continue(exchange)
    exchange.reply(200, (), b"")
    connection.send_continue(exchange)
    client = h2.connection.H2Connection()
    client.initiate_connection()
    client.send_headers(1, list(REQUEST))
    events = client.receive_data(connection.output())
    assert [type(event) for event in events[:2]] == [
        h2.events.InformationalResponseReceived,
        h2.events.ResponseReceived,
    ]


def test_early_response_resets_stream() -> None:
    connection = opened()
    connection.receive(headers(1) + raw(0, 0, 1, b"a"), 0.0)
    log = Log(connection).read()
    log.exchanges[0].reply(413, (), b"too large")
    assert errors(connection.output()) == [(1, ErrorCode.NO_ERROR)]
    connection.receive(raw(0, 0, 1, b"more") + headers(3, ends=True), 0.0)
    assert log.read().names[2:] == ["started", "ended"]


def test_data_on_refused_stream_is_tolerated() -> None:
    connection = opened()
    log = Log(connection)
    for id in range(1, 61, 2):
        connection.receive(headers(id), 0.0)
        log.read().exchanges[-1].reply(413, (), b"")
    for id in range(1, 61, 2):
        connection.receive(raw(0, 0, id, bytes(10_000)) * 60, 0.0)
    assert not connection.is_closed


def test_last_value_of_a_setting_counts() -> None:
    connection = opened()
    connection.receive(raw(4, 0, 0, b"\0\4\0\0\0\1" + b"\0\4\0\0\0\2") + headers(1, ends=True), 0.0)
    Log(connection).read().exchanges[0].reply(200, (), b"data")
    assert frames_in(connection.output())[-1] == (0, 0, 1, b"da")


def test_response_to_head_has_no_body() -> None:
    connection = opened()
    connection.receive(headers(1, (":method", "HEAD"), *REQUEST[1:], ends=True), 0.0)
    connection.receive(headers(3, (":method", "HEAD"), *REQUEST[1:], ends=True), 0.0)
    first, second = Log(connection).read().exchanges
    first.reply(200, (), b"data")
    second.begin(200)
    second.write(b"data")
    second.end()
    assert [frame[:3] for frame in frames_in(connection.output())] == [(1, 5, 1), (1, 4, 3), (0, 1, 3)]


def test_cancelled_request_is_reported_once_and_needs_no_response() -> None:
    connection = opened()
    connection.receive(headers(1) + raw(3, 0, 1, bytes(4)) + raw(3, 0, 1, bytes(4)), 0.0)
    log = Log(connection).read()
    exchange = log.exchanges[0]
    exchange.begin(200)
    exchange.write(b"data")
    exchange.end()
    exchange.reply(200, (), b"")
    connection.lose()
    assert (connection.output(), log.read().names) == (b"", ["started", "cancelled"])


def test_error_of_the_handler_ends_the_response() -> None:
    connection = opened()
    connection.receive(headers(1, ends=True) + headers(3, ends=True), 0.0)
    first, second = Log(connection).read().exchanges
    second.begin(200)
    for exchange in (first, second, first):
        connection.fail(exchange)
    output = connection.output()
    assert errors(output) == [(3, ErrorCode.INTERNAL_ERROR)]
    assert (1, 5, 1) in [frame[:3] for frame in frames_in(output)]


def test_invalid_response_header_is_an_error_of_the_handler() -> None:
    connection = opened()
    connection.receive(headers(1, ends=True), 0.0)
    (exchange,) = Log(connection).read().exchanges
    with pytest.raises(ValueError, match="no valid header"):
        exchange.reply(200, (("x", "a\nb"),), b"")
    connection.fail(exchange)
    assert frames_in(connection.output())[0][:3] == (1, 5, 1)


def test_large_response_headers_are_sent_in_several_frames() -> None:
    connection = opened()
    connection.receive(headers(1, ends=True), 0.0)
    (exchange,) = Log(connection).read().exchanges
    exchange.reply(200, (("x", "a" * 40_000),), b"")
    client = h2.connection.H2Connection()
    client.initiate_connection()
    client.send_headers(1, list(REQUEST), end_stream=True)
    (response,) = (
        event
        for event in client.receive_data(connection.output())
        if isinstance(event, h2.events.ResponseReceived)
    )
    assert response.headers[1] == (b"x", b"a" * 40_000)


# -- flow control


@pytest.mark.slow
@AT_ANY_SPEED
@given(
    initial=st.integers(500, 100_000),
    sizes=st.lists(st.integers(0, 40_000), min_size=1, max_size=4),
    has_trailers=st.booleans(),
    is_whole=st.booleans(),
)
def test_5_2_responses_arrive_complete_with_any_window(
    initial: int, sizes: list[int], has_trailers: bool, is_whole: bool
) -> None:
    """The library h2 raises an error if the server exceeds a window."""
    client = h2.connection.H2Connection()
    client.local_settings = h2.settings.Settings(
        client=True, initial_values={h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: initial}
    )
    client.initiate_connection()
    connection = Http2Connection(lambda: None)
    received: dict[int, bytes] = {}
    trailers = (("x-end", "1"),) if has_trailers else ()
    for index in range(len(sizes)):
        client.send_headers(2 * index + 1, list(REQUEST), end_stream=True)
        received[2 * index + 1] = b""
    connection.receive(client.data_to_send(), 0.0)
    for index, exchange in enumerate(Log(connection).read().exchanges):
        data = bytes([index]) * sizes[index]
        if is_whole:
            exchange.reply(200, (), data, trailers)
        else:
            exchange.begin(200)
            exchange.write(data[:100])
            exchange.write(data[100:])
            exchange.end(trailers)
    open_streams = set(received)
    while open_streams:
        output = connection.output()
        assert output, "a response stops"
        for event in client.receive_data(output):
            if isinstance(event, h2.events.DataReceived):
                received[event.stream_id] += event.data
                client.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            elif isinstance(event, h2.events.StreamEnded):
                open_streams.remove(event.stream_id)
        connection.receive(client.data_to_send(), 0.0)
    assert list(received.values()) == [bytes([index]) * size for index, size in enumerate(sizes)]


def test_small_response_does_not_wait_for_a_large_one() -> None:
    connection = opened()
    connection.receive(window(0, 1 << 24) + raw(4, 0, 0, b"\0\4" + (1 << 24).to_bytes(4, "big")), 0.0)
    connection.receive(headers(1, ends=True) + headers(3, ends=True), 0.0)
    large, small = Log(connection).read().exchanges
    large.reply(200, (), bytes(5_000_000))
    small.reply(200, (), bytes(100_000))
    output = connection.output()
    assert len(output) < 3 * OUTPUT_BYTES
    assert (0, 1, 3) in [frame[:3] for frame in frames_in(output)]


def test_handler_is_notified_on_drain() -> None:
    connection = opened()
    connection.receive(headers(1, ends=True), 0.0)
    log = Log(connection).read()
    (exchange,) = log.exchanges
    exchange.begin(200)
    while not exchange.is_full:
        exchange.write(bytes(10_000))
    connection.output()
    assert log.read().names == ["started", "ended"]
    connection.receive(window(0, FULL_BYTES) + window(1, FULL_BYTES), 0.0)
    connection.output()
    assert log.read().names[2:] == ["drained"]
    assert not exchange.is_full


def test_answer_to_a_ping_waits_for_a_response() -> None:
    connection = opened()
    connection.output()
    ping = raw(6, 0, 0, b"12345678")
    connection.receive(ping + headers(1, ends=True), 0.0)
    assert (connection.output(), connection.has_late_output) == (b"", True)
    (exchange,) = Log(connection).read().exchanges
    exchange.reply(200, (), b"")
    assert [frame[:2] for frame in frames_in(connection.output())] == [(6, 1), (1, 5)]
    assert not connection.has_late_output
    connection.receive(ping, 0.0)
    assert connection.output() == b""
    assert connection.late_output() == raw(6, 1, 0, b"12345678")


def test_responses_wait_while_the_connection_is_blocked() -> None:
    connection = opened()
    connection.receive(headers(1, ends=True), 0.0)
    (exchange,) = Log(connection).read().exchanges
    connection.output()
    connection.is_blocked = True
    connection.output()
    exchange.reply(200, (), b"data")
    assert [frame[0] for frame in frames_in(connection.output())] == [1]
    connection.is_blocked = False
    assert connection.has_more
    assert [frame[0] for frame in frames_in(connection.output())] == [0, 0]
    assert not connection.has_more


@pytest.mark.slow
def test_receive_window_is_replenished() -> None:
    connection = opened()
    client = h2.connection.H2Connection()
    client.initiate_connection()
    connection = Http2Connection(lambda: None)
    client.receive_data(connection.output())
    client.send_headers(1, list(REQUEST))
    for _ in range(300):
        client.send_data(1, bytes(16_384))
        connection.receive(client.data_to_send(), 0.0)
        client.receive_data(connection.output())
    assert len(Log(connection).read().events[1][2]) == 300 * 16_384


# -- the end of a connection


def test_6_8_shut_down_connection_completes_its_requests() -> None:
    connection = opened()
    connection.receive(headers(1, ends=True), 0.0)
    log = Log(connection).read()
    connection.shut_down()
    connection.receive(headers(3) + raw(0, 1, 3, b"late"), 0.0)
    goaway = frames_in(connection.output())[0]
    assert (goaway[0], goaway[3]) == (7, b"\0\0\0\1" + bytes(4))
    assert not connection.is_closed
    log.read().exchanges[0].reply(200, (), b"")
    assert connection.is_closed
    assert log.names == ["started", "ended"]


def abuse(count: int, frame: Callable[[int], bytes]) -> bytes:
    return b"".join(frame(index) for index in range(count))


STREAMS_MAX, RESETS_MAX = 100, 200


@pytest.fixture
def few_streams(monkeypatch):
    monkeypatch.setattr(http2, "STREAMS_MAX", STREAMS_MAX)
    monkeypatch.setattr(http2, "RESETS_MAX", RESETS_MAX)


LIMITS: Final = {
    "pings": (CALM, abuse(http2.IDLE_FRAMES_MAX + 1, lambda _: raw(6, 0, 0, bytes(8)))),
    "settings": (CALM, abuse(http2.IDLE_FRAMES_MAX + 1, lambda _: raw(4, 0, 0))),
    "priorities": (CALM, abuse(http2.IDLE_FRAMES_MAX + 1, lambda _: raw(2, 0, 1, bytes(5)))),
    "window updates": (CALM, abuse(http2.IDLE_FRAMES_MAX + 1, lambda _: window(0, 1))),
    "empty data": (CALM, headers(1) + abuse(http2.IDLE_FRAMES_MAX + 1, lambda _: raw(0, 0, 1))),
    "resets": (
        CALM,
        abuse(RESETS_MAX + 1, lambda index: headers(2 * index + 1) + raw(3, 0, 2 * index + 1, bytes(4))),
    ),
    "refused streams": (
        CALM,
        abuse(STREAMS_MAX + RESETS_MAX + 1, lambda index: headers(2 * index + 1)),
    ),
    "continuations": (CALM, raw(1, 0, 1) + abuse(http2.CONTINUATIONS_MAX, lambda _: raw(9, 0, 1))),
    "large block": (CALM, raw(1, 0, 1, bytes(16_384)) + abuse(4, lambda _: raw(9, 0, 1, bytes(16_384)))),
    # A field with 4,000 bytes is added to the table, and then repeated with one byte each.
    "large headers": (CALM, raw(1, 4, 1, b"\x40\1x\x7f\xa1\x1e" + b"a" * 4_000 + b"\xbe" * 20)),
    "large frame": (ErrorCode.FRAME_SIZE_ERROR, raw(0, 0, 1, bytes(16_385))),
}


@pytest.mark.parametrize("name", LIMITS)
@pytest.mark.usefixtures("few_streams")
def test_connection_that_exceeds_a_limit_ends(name: str) -> None:
    code, data = LIMITS[name]
    connection = opened()
    connection.receive(data, 0.0)
    output = connection.output()
    assert errors(output)[-1] == (0, code)
    assert connection.is_closed
    connection.receive(headers(9_001), 0.0)
    assert connection.output() == b""


@pytest.mark.usefixtures("few_streams")
def test_further_streams_are_refused_but_known_ones_continue() -> None:
    connection = opened()
    connection.receive(abuse(STREAMS_MAX + 1, lambda index: headers(2 * index + 1, ends=True)), 0.0)
    log = Log(connection).read()
    assert errors(connection.output()) == [(2 * STREAMS_MAX + 1, ErrorCode.REFUSED_STREAM)]
    log.exchanges[0].reply(200, (), b"")
    connection.receive(headers(9_001, ends=True), 0.0)
    assert len(log.read().exchanges) == STREAMS_MAX + 1


def test_limits_reset_after_period_or_useful_work() -> None:
    connection = opened()
    pings = abuse(http2.IDLE_FRAMES_MAX - 1, lambda _: raw(6, 0, 0, bytes(8)))
    for count in range(3):
        connection.receive(pings, count * http2.PERIOD_S)
    for count in range(3):
        connection.receive(headers(2 * count + 1, ends=True), 20.0)
        Log(connection).read().exchanges[0].reply(200, (), b"data")
        connection.receive(pings, 20.0)
    assert not connection.is_closed


@pytest.mark.slow
@pytest.mark.usefixtures("few_streams")
@pytest.mark.parametrize("has_ended", [False, True])
def test_answered_streams_may_be_cancelled(has_ended):
    connection = opened()
    ids = range(1, 2 * http2.IDLE_FRAMES_MAX + 20, 2)
    for id in ids:
        connection.receive(headers(id), 0.0)
        (exchange,) = Log(connection).read().exchanges
        exchange.begin(200)
        exchange.write(b"renewed")
        if has_ended:
            exchange.end()
        else:
            connection.receive(raw(3, 0, id, bytes(4)), 0.0)
            connection.events()
    connection.receive(b"".join(raw(3, 0, id, bytes(4)) for id in ids), 0.0)
    assert not connection.is_closed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "data"),
    [
        (ErrorCode.PROTOCOL_ERROR, raw(0, 0, 1, b"data of no request")),
        (ErrorCode.PROTOCOL_ERROR, headers(1) + raw(0, 0, 0, b"data of no request")),
        (ErrorCode.PROTOCOL_ERROR, headers(2)),
        (ErrorCode.PROTOCOL_ERROR, headers(3) + headers(1)),
        (ErrorCode.PROTOCOL_ERROR, headers(1) + headers(1)),
        (ErrorCode.PROTOCOL_ERROR, raw(2, 0, 0, bytes(5))),
        (ErrorCode.PROTOCOL_ERROR, raw(7, 0, 1, bytes(8))),
        (ErrorCode.PROTOCOL_ERROR, raw(4, 0, 0, b"\0\2\0\0\0\2")),
        (ErrorCode.PROTOCOL_ERROR, raw(1, 0, 1) + raw(6, 0, 0, bytes(8))),
        (ErrorCode.PROTOCOL_ERROR, raw(1, 0, 1) + raw(9, 0, 3)),
        (ErrorCode.PROTOCOL_ERROR, raw(9, 4, 1)),
        (ErrorCode.PROTOCOL_ERROR, raw(5, 4, 1, bytes(4))),
        (ErrorCode.PROTOCOL_ERROR, raw(3, 0, 1, bytes(4))),
        (ErrorCode.PROTOCOL_ERROR, raw(6, 0, 1, bytes(8))),
        (ErrorCode.PROTOCOL_ERROR, raw(4, 0, 0, b"\0\5" + bytes(4))),
        (ErrorCode.PROTOCOL_ERROR, raw(1, 4 | 8, 1, b"\5ab")),
        (ErrorCode.PROTOCOL_ERROR, raw(1, 4 | 8, 1)),
        (ErrorCode.PROTOCOL_ERROR, window(0, 0)),
        (ErrorCode.PROTOCOL_ERROR, window(1, 1)),
        (ErrorCode.FRAME_SIZE_ERROR, raw(1, 4 | 32, 1, b"abc")),
        (ErrorCode.FRAME_SIZE_ERROR, raw(2, 0, 1, bytes(4))),
        (ErrorCode.FRAME_SIZE_ERROR, raw(6, 0, 0, bytes(7))),
        (ErrorCode.FRAME_SIZE_ERROR, raw(7, 0, 0, bytes(7))),
        (ErrorCode.FRAME_SIZE_ERROR, raw(4, 0, 0, bytes(5))),
        (ErrorCode.FRAME_SIZE_ERROR, raw(8, 0, 0, bytes(5))),
        (ErrorCode.FLOW_CONTROL_ERROR, window(0, (1 << 31) - 1)),
        (ErrorCode.FLOW_CONTROL_ERROR, headers(1) + window(1, (1 << 31) - 1)),
        (ErrorCode.FLOW_CONTROL_ERROR, raw(4, 0, 0, b"\0\4" + b"\xff" * 4)),
        (ErrorCode.COMPRESSION_ERROR, raw(1, 4, 1, b"\xff" * 10)),
    ],
)
def test_5_4_1_invalid_frames_end_the_connection(code: ErrorCode, data: bytes) -> None:
    connection = opened()
    connection.receive(data, 0.0)
    assert errors(connection.output()) == [(0, code)]
    assert connection.is_closed


def test_connection_begins_with_the_preface() -> None:
    connection = Http2Connection(lambda: None)
    connection.receive(b"PRI * HTTP/1.1\r\n\r\n", 0.0)
    assert errors(connection.output()) == [(0, ErrorCode.PROTOCOL_ERROR)]


def test_client_has_limited_time_for_a_frame_but_may_be_idle() -> None:
    connection = Http2Connection(lambda: None)
    connection.receive(PREFACE[:10], 1.0)
    connection.receive(PREFACE[10:20], 2.0)
    assert connection.waiting_since_s == 1.0
    connection.receive(PREFACE[20:] + headers(1), 3.0)
    assert connection.waiting_since_s is None
    connection.receive(raw(1, 0, 3), 4.0)
    connection.receive(raw(9, 0, 3), 5.0)
    assert connection.waiting_since_s == 4.0


# -- any data


FRAMES: Final = st.builds(
    raw, st.integers(0, 10), st.integers(0, 255), st.integers(0, 9), st.binary(max_size=40)
)
VALID: Final = st.sampled_from(
    [
        headers(1),
        headers(3, ends=True),
        headers(5),
        raw(0, 0, 1, b"a"),
        raw(0, 1, 1, b"b"),
        raw(3, 0, 5, bytes(4)),
        window(1, 9),
    ]
)


@pytest.mark.slow
@AT_ANY_SPEED
@given(parts=st.lists(st.one_of(FRAMES, VALID, st.binary(max_size=20)), max_size=12))
def test_fuzz_connection(parts: list[bytes]) -> None:
    connection = opened()
    log = Log(connection)
    for part in parts:
        connection.receive(part, 0.0)
        for exchange in log.read().exchanges:
            if not exchange.is_full:
                connection.fail(exchange)
        connection.output()
    connection.lose()
    started = log.read().names.count("started")
    assert log.names.count("cancelled") <= started == len(log.exchanges)


@pytest.mark.slow
@AT_ANY_SPEED
@given(
    parts=st.lists(st.one_of(VALID, FRAMES), max_size=8),
    cuts=st.lists(st.integers(0, 400), max_size=8),
)
def test_events_are_independent_of_chunking(parts: list[bytes], cuts: list[int]) -> None:
    data = PREFACE + raw(4, 0, 0) + b"".join(parts)
    whole, cut = Http2Connection(lambda: None), Http2Connection(lambda: None)
    whole.receive(data, 0.0)
    offsets = sorted({0, len(data), *(offset for offset in cuts if offset < len(data))})
    for begin, end in pairwise(offsets):
        cut.receive(data[begin:end], 0.0)
    assert Log(cut).read().events == Log(whole).read().events
    assert cut.output() == whole.output()
