"""The clients of a node share a limit for incomplete requests and unread responses."""

import pytest

from tests.raft.links.streams import HELLO, Clock, End
from totora.raft.links import client_buffers
from totora.raft.wire.frames import frame

PART = bytes(1 << 20)


def send_half(end):
    end.received(frame(b"", [PART, PART])[0] + PART)


def leave_unread(end):
    end.write([PART])
    end.flush()


@pytest.mark.parametrize("use", [send_half, leave_unread])
@pytest.mark.parametrize(("pause_ns", "expected"), [(1, 2), (client_buffers.SLOW_NS // 2, 0)])
def test_slow_or_latest_client_is_disconnected(use, pause_ns, expected, monkeypatch):
    monkeypatch.setattr(client_buffers, "CLIENT_BYTES_MAX", 2_500_000)
    monkeypatch.setattr(client_buffers, "COUNT_EVERY_BYTES", 1)
    clock, evicted, clients = Clock(), [], [End() for _ in range(3)]
    buffers = client_buffers.ClientBuffers(clock, evicted.append)
    for client in clients:
        client.end.received(HELLO)
        buffers.add(client.end)
        use(client.end)
        clock.now += pause_ns
    assert evicted == [client.end for client in clients if client.wire.aborted] == [clients[expected].end]
