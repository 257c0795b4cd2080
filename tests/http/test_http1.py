"""Tests HTTP/1.1 without a network."""

from itertools import pairwise
from typing import Final

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.http.frames import AT_ANY_SPEED, Log
from totora.http import http1
from totora.http.http1 import Http1Connection
from totora.http.protocol import HEADERS_BYTES_MAX

HOST: Final = b"Host: test\r\n"
GET: Final = b"GET / HTTP/1.1\r\n" + HOST + b"\r\n"
POST: Final = b"POST /a?b HTTP/1.1\r\n" + HOST + b"Content-Length: 4\r\n\r\n"


def opened(data: bytes = b"") -> tuple[Http1Connection, Log]:
    """A connection that has received data."""
    connection = Http1Connection(lambda: None)
    connection.receive(data, 0.0)
    return connection, Log(connection).read()


def test_keep_alive() -> None:
    connection, log = opened(GET)
    for count in range(3):
        log.exchanges[count].reply(200, (("X", "1"),), b"data")
        assert connection.output() == b"HTTP/1.1 200 OK\r\nX: 1\r\ncontent-length: 4\r\n\r\ndata"
        connection.receive(POST, 0.0)
        connection.receive(b"ab", 0.0)
        connection.receive(b"cd", 0.0)
        assert log.read().events[-2:] == [(count + 1, "data", b"abcd"), (count + 1, "ended", b"")]
    assert (log.exchanges[1].request.path, log.exchanges[1].request.query) == ("/a", "b")


def test_pipelined_requests_are_answered_in_order() -> None:
    connection, log = opened(GET + POST + b"abcd" + GET)
    for count in range(3):
        assert len(log.read().exchanges) == count + 1
        log.exchanges[count].reply(200, (), b"%d" % count)
    assert [part[0] for part in connection.output().split(b"\r\n\r\n")[1:]] == list(b"012")


def test_response_of_unknown_length_is_sent_in_chunks() -> None:
    connection, log = opened(GET)
    (exchange,) = log.exchanges
    exchange.begin(200)
    exchange.write(b"one")
    exchange.write(b"")
    exchange.write(b"two")
    exchange.end((("x", "1"),))
    head, _, body = connection.output().partition(b"\r\n\r\n")
    assert b"chunked" in head
    assert body == b"3\r\none\r\n3\r\ntwo\r\n0\r\n\r\n"
    assert not connection.is_closed


def test_http_1_0_ends_a_response_with_the_connection() -> None:
    connection, log = opened(b"GET / HTTP/1.0\r\n\r\n")
    log.exchanges[0].begin(200)
    log.exchanges[0].write(b"data")
    log.exchanges[0].end()
    assert connection.output().endswith(b"\r\n\r\ndata")
    assert connection.is_closed


def test_responses_without_body() -> None:
    connection, log = opened(b"HEAD / HTTP/1.1\r\n" + HOST + b"\r\n" + GET)
    log.exchanges[0].reply(200, (), b"data")
    assert connection.output().endswith(b"content-length: 4\r\n\r\n")
    log.read().exchanges[1].reply(204, (), b"")
    assert connection.output() == b"HTTP/1.1 204 No Content\r\n\r\n"
    assert not connection.is_closed


def test_expect_100_continue() -> None:
    connection, log = opened(POST.replace(HOST, HOST + b"Expect: 100-continue\r\n"))
    connection.send_continue(log.exchanges[0])
    assert connection.output() == b"HTTP/1.1 100 Continue\r\n\r\n"
    connection.receive(b"abcd", 0.0)
    connection.send_continue(log.exchanges[0])
    log.read().exchanges[0].reply(200, (), b"")
    assert connection.output().startswith(b"HTTP/1.1 200 OK")
    assert not connection.is_closed


@pytest.mark.parametrize("expect", [b"", b"Expect: 100-continue\r\n"])
def test_early_response_closes_connection(expect: bytes) -> None:
    connection, log = opened(POST.replace(HOST, HOST + expect))
    log.exchanges[0].reply(413, (), b"")
    assert b"connection: close" in connection.output()
    assert connection.is_closed
    connection.receive(b"abcd", 0.0)
    assert log.read().names == ["started"]


def test_absolute_target_has_a_path() -> None:
    _, log = opened(b"GET http://test/a/b?c HTTP/1.1\r\n" + HOST + b"\r\n")
    assert (log.exchanges[0].request.path, log.exchanges[0].request.query) == ("/a/b", "c")


def test_shut_down_connection_completes_its_request() -> None:
    connection, log = opened(GET)
    connection.shut_down()
    assert not connection.is_closed
    log.exchanges[0].reply(200, (), b"")
    assert b"connection: close" in connection.output()
    assert connection.is_closed
    idle, _ = opened()
    idle.shut_down()
    assert idle.is_closed


@pytest.mark.parametrize(
    ("status", "data"),
    [
        (b"400", b"nonsense\r\n\r\n"),
        (b"400", b"GET / HTTP/1.1\r\n\r\n"),
        (b"400", POST.replace(b"4", b"x")),
        (b"431", b"GET / HTTP/1.1\r\nX: " + b"a" * (HEADERS_BYTES_MAX + 1)),
        (b"501", b"POST / HTTP/1.1\r\n" + HOST + b"Transfer-Encoding: gzip\r\n\r\n"),
    ],
)
def test_invalid_request_is_answered_and_ends_the_connection(status: bytes, data: bytes) -> None:
    connection, log = opened(data)
    assert connection.output().split()[1] == status
    assert connection.is_closed
    assert log.names == []


def test_invalid_body_cancels_the_request() -> None:
    connection, log = opened(
        b"POST / HTTP/1.1\r\n" + HOST + b"Transfer-Encoding: chunked\r\n\r\nnonsense\r\n"
    )
    assert connection.is_closed
    assert log.names == ["started", "cancelled"]
    log.exchanges[0].reply(200, (), b"")
    assert connection.output().startswith(b"HTTP/1.1 400")


def test_too_many_pipelined_requests_end_the_connection() -> None:
    connection, log = opened(GET)
    for _ in range(http1.PIPELINED_BYTES_MAX // len(GET)):
        connection.receive(GET, 0.0)
    assert not connection.is_closed
    connection.receive(GET, 0.0)
    assert connection.is_closed
    assert log.read().names == ["started", "ended", "cancelled"]


@pytest.mark.parametrize(
    ("fields", "status"),
    [
        (b"Content-Length: 4\r\nTransfer-Encoding: chunked", b"400"),
        (b"Content-Length: 9000000000\r\nExpect: 100-continue", b"413"),
    ],
)
def test_invalid_length_ends_the_connection(fields, status):
    connection, log = opened(b"POST / HTTP/1.1\r\n" + HOST + fields + b"\r\n\r\n")
    assert (connection.output().split()[1], connection.is_closed, log.names) == (status, True, [])


def test_handler_is_notified_on_drain() -> None:
    connection, log = opened(GET)
    (exchange,) = log.exchanges
    exchange.begin(200)
    while not exchange.is_full:
        exchange.write(bytes(10_000))
    connection.output()
    assert log.read().names[-1] == "drained"
    assert not exchange.is_full


def test_error_of_the_handler_ends_the_response() -> None:
    connection, log = opened(GET)
    connection.fail(log.exchanges[0])
    assert connection.output().startswith(b"HTTP/1.1 500 Internal Server Error")
    assert not connection.is_closed
    connection.receive(GET, 0.0)
    log.read().exchanges[1].begin(200)
    connection.fail(log.exchanges[1])
    assert connection.is_closed
    with pytest.raises(Exception, match="header"):
        opened(GET)[1].exchanges[0].reply(200, (("x", "a\nb"),), b"")


def test_client_has_limited_time_for_its_headers_but_may_be_idle() -> None:
    connection, log = opened()
    assert connection.waiting_since_s is None
    connection.receive(POST[:5], 1.0)
    connection.receive(POST[5:9], 2.0)
    assert connection.waiting_since_s == 1.0
    connection.receive(POST[9:], 3.0)
    connection.receive(b"ab", 4.0)
    assert connection.waiting_since_s == 4.0
    connection.receive(b"cd", 5.0)
    assert connection.waiting_since_s is None
    log.read().exchanges[0].reply(200, (), b"")
    assert connection.waiting_since_s is None


PARTS: Final = st.one_of(
    st.sampled_from([GET, POST, b"abcd", b"HEAD", b"\r\n", HOST]), st.binary(max_size=30)
)


@AT_ANY_SPEED
@given(parts=st.lists(PARTS, max_size=8), cuts=st.lists(st.integers(0, 200), max_size=8))
@example(parts=[POST, b"abcd", GET], cuts=[3, 60, 70])
def test_events_are_independent_of_chunking(parts: list[bytes], cuts: list[int]) -> None:
    data = b"".join(parts)
    outcomes: list[tuple[object, ...]] = []
    for offsets in ([], cuts):
        connection, log = opened()
        bounds = sorted({0, len(data), *(offset for offset in offsets if offset < len(data))})
        for begin, end in pairwise(bounds):
            connection.receive(data[begin:end], 0.0)
            log.read()
        for exchange in log.exchanges:  # Each response can begin the next exchange.
            exchange.reply(200, (), b"")
            log.read()
        outcomes.append((log.events, connection.is_closed, connection.output()))
    assert outcomes[0] == outcomes[1]
