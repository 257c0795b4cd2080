"""Tests one end of a connection with a simulated stream: unsent data is limited, and a closed end does nothing more."""

import msgspec
import pytest

from tests.machinery.strangers import hello
from tests.raft.links.streams import HELLO, TIMEOUT_NS, End, Wire
from tests.raft.wire.samples import SAMPLES, framed
from totora.errors import ProtocolError
from totora.raft.core.messages import RequestRead
from totora.raft.links.streams import BUFFERED_BYTES_MAX
from totora.raft.wire.client import RangesRead
from totora.raft.wire.frames import frame
from totora.raft.wire.handshake import Hello, encode_handshake


def test_writes_in_one_iteration_are_coalesced() -> None:
    owner = End()
    for sample in SAMPLES:
        owner.end.send(sample)
    assert owner.to_flush == 1
    assert owner.wire.writes == []
    owner.end.flush()
    assert owner.wire.writes == [b"".join(map(framed, SAMPLES))]
    owner.end.flush()
    assert len(owner.wire.writes) == 1


def test_oversized_queue_is_not_joined() -> None:
    """Many small requests can ask for the same large data. Joining it would create copies."""
    owner = End()
    large = bytes(4 << 20)
    queued = 0
    while not owner.end.closed:
        owner.end.write(frame(b"header", [large]))
        queued += len(large)
        assert queued <= BUFFERED_BYTES_MAX + 2 * len(large)
    assert owner.wire.aborted
    owner.end.flush()
    assert owner.wire.writes == []


@pytest.mark.slow
def test_stalled_receiver_is_disconnected() -> None:
    """This also applies if each turn of the event loop sends only a little."""
    owner = End()
    large = bytes(4 << 20)
    while not owner.end.closed:
        owner.end.write(frame(b"header", [large]))
        owner.end.flush()
        assert owner.wire.buffered_bytes <= BUFFERED_BYTES_MAX + 2 * len(large)
    assert owner.wire.aborted


@pytest.mark.slow
def test_active_receiver_has_no_total_limit() -> None:
    owner = End()
    large = bytes(8 << 20)
    for _ in range(3 * BUFFERED_BYTES_MAX // len(large)):
        owner.end.write(frame(b"header", [large]))
        owner.end.flush()
        owner.wire.buffered_bytes = 0
        owner.wire.writes.clear()
    assert not owner.end.closed


def test_silent_peer_times_out() -> None:
    owner = End()
    (timer,) = owner.clock.timers
    assert timer.when_ns == TIMEOUT_NS
    timer.callback()
    assert owner.wire.aborted
    assert owner.end.closed


def test_handshake_cancels_deadline() -> None:
    owner = End()
    owner.end.received(HELLO[:-1])
    assert not owner.clock.timers[0].cancelled, "a part of a Hello is none"
    owner.end.received(HELLO[-1:])
    assert owner.clock.timers[0].cancelled
    assert owner.events == [hello()]


def test_close_cancels_deadline() -> None:
    owner = End()
    owner.end.lost(None)
    assert owner.clock.timers[0].cancelled
    assert owner.events == ["lost"]


def test_data_after_hello_is_delivered_in_order() -> None:
    """The messages arrive together with the Hello, and may be larger than a Hello."""
    owner = End()
    messages = [RequestRead(1), *SAMPLES, RangesRead(1, 1, 1, ())]
    owner.end.received(HELLO + b"".join(map(framed, messages)))
    assert owner.events == [hello(), *messages]


def test_data_after_refused_hello_is_ignored() -> None:
    """It does not matter whether the data is valid."""
    owner = End(welcome=False)
    owner.end.received(HELLO + framed(RequestRead(1)) + b"\xff" * 64)
    assert owner.events == [hello()]
    assert owner.wire.closed


def test_garbage_is_reported_once_and_closes_stream() -> None:
    """Messages before the invalid data are delivered, and later ones are not."""
    owner = End()
    owner.end.received(HELLO + framed(RequestRead(1)) + b"".join(frame(b"\xc1")) + framed(RequestRead(2)))
    assert owner.events[:2] == [hello(), RequestRead(1)]
    (error,) = owner.events[2:]
    assert isinstance(error, ProtocolError)
    assert owner.wire.aborted


def test_stream_dropped_before_open_is_closed() -> None:
    """If there are too many connections, the oldest one may not be open yet when it is closed."""
    owner = End()
    owner.end.abort()
    late = Wire()
    owner.end.connected(late)
    assert late.aborted


def test_nothing_is_sent_over_a_closed_stream() -> None:
    owner = End()
    owner.end.write(frame(b"before"))
    owner.end.abort()
    owner.end.write(frame(b"after"))
    owner.end.flush()
    assert owner.wire.writes == []


def test_close_flushes_queue() -> None:
    """A refusal must reach the other end."""
    owner = End()
    owner.end.write(frame(b"last words"))
    owner.end.close()
    assert owner.wire.writes == [b"".join(frame(b"last words"))]
    assert owner.wire.closed


@pytest.mark.parametrize("size", [64, 65])
def test_hello_at_size_limit(size: int) -> None:
    owner = End()
    greeting = msgspec.structs.replace(hello(), store_id=b"s" * size)
    owner.end.received(b"".join(encode_handshake(greeting)))
    assert isinstance(owner.events[0], Hello if size == 64 else ProtocolError)
