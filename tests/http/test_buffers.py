"""All connections of a server share its memory for requests and responses."""

import pytest

from tests.http.frames import PREFACE, Log, headers, raw
from totora.http.buffers import STALL_CHECKS_MAX, UPLOAD_BYTES, Account, Buffers
from totora.http.http1 import Http1Connection
from totora.http.http2 import Http2Connection

pytestmark = pytest.mark.parametrize("kind", [Http1Connection, Http2Connection])


class Client:
    """A connection with one unfinished request."""

    def __init__(self, kind, buffers):
        self.evictions = []
        self.connection = kind(lambda: None, "", Account(buffers, self.evictions.append))
        self.is_http2 = kind is Http2Connection
        start = b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 9000000\r\n\r\n"
        self.connection.receive(PREFACE + raw(4, 0, 0) + headers(1) if self.is_http2 else start, 0.0)
        self.log = Log(self.connection).read()
        (self.exchange,) = self.log.exchanges

    def send(self):
        """Send up to 160 kB, as far as flow control allows. Returns whether all was sent."""
        part = bytes(16_000)
        for _ in range(10):
            if self.exchange.room < len(part) if self.is_http2 else self.connection.is_paused:
                return False
            self.connection.receive(raw(0, 0, 1, part) if self.is_http2 else part, 0.0)
        return True

    def read(self):
        if self.is_http2:
            self.connection.receive(b"".join(raw(8, 0, id, b"\0\4\0\0") for id in (0, 1)), 0.0)
        self.connection.output()


def test_large_requests_wait_in_order(kind):
    buffers = Buffers(UPLOAD_BYTES)
    first, second, third = clients = [Client(kind, buffers) for _ in range(3)]
    assert [each.send() for each in clients] == [True, False, False]
    first.exchange.reply(200, (), b"")
    assert (second.send(), third.send()) == (True, False)
    second.connection.lose()
    assert third.send()
    third.connection.lose()
    assert buffers.request_bytes == 0


@pytest.mark.parametrize("others_wait", [False, True])
@pytest.mark.parametrize("continues", [False, True])
def test_stalled_request_ends_if_others_wait(kind, others_wait, continues):
    buffers = Buffers(UPLOAD_BYTES)
    first, second = Client(kind, buffers), Client(kind, buffers)
    first.send()
    if others_wait:
        second.send()
    for _ in range(2 * STALL_CHECKS_MAX):
        buffers.check()
        if continues:
            first.send()
    assert (bool(first.evictions), second.evictions) == (others_wait and not continues, [])


@pytest.mark.parametrize("continues", [False, True])
def test_large_responses_wait_for_readers(kind, continues):
    buffers = Buffers(1 << 20)
    first, second = Client(kind, buffers), Client(kind, buffers)
    first.exchange.reply(200, (), bytes(5 << 20))
    assert (second.exchange.has_room(1 << 20), second.exchange.has_room(5 << 20)) == (True, False)
    for _ in range(25):
        buffers.check()
        if continues:
            first.read()
    second.read()
    assert second.log.read().names[-1] == "drained"
    assert (bool(first.evictions), buffers.response_bytes) == (not continues, 0)


@pytest.mark.parametrize("use", [Client.send, lambda client: client.exchange.write(bytes(160_000))])
def test_largest_consumer_is_closed_at_limit(kind, use):
    buffers = Buffers(1 << 20)
    large, small = Client(kind, buffers), Client(kind, buffers)
    large.exchange.begin(200)
    for _ in range(25):
        use(large)
        assert max(buffers.request_bytes, buffers.response_bytes) <= 3 << 20
    assert (len(large.evictions), small.evictions) == (1, [])


@pytest.mark.parametrize("others_wait", [False, True])
def test_client_may_send_its_requests_one_after_the_other(kind, others_wait):
    buffers = Buffers(2 * UPLOAD_BYTES)
    first, second = Client(Http2Connection, buffers), Client(kind, buffers)
    first.send()
    for id in 3, 5:
        first.connection.receive(headers(id) + raw(0, 0, id, bytes(16_000)) * 3, 0.0)
    if others_wait:
        second.send()
    for _ in range(2 * STALL_CHECKS_MAX):
        buffers.check()
        if others_wait:
            first.send()
    assert first.evictions == []
