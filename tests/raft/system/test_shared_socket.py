"""A `SharedSocket` reports the end of its connection on every event loop."""

import asyncio
import select
import socket
import struct

import pytest

from support.waiting import HANG_S
from totora.raft.system.loops import new_event_loop
from totora.raft.system.shared_socket import connect_shared


class Receiver(asyncio.BufferedProtocol):
    def __init__(self):
        self.buffer, self.data, self.is_lost = bytearray(100), b"", asyncio.Event()

    def connection_made(self, transport):
        self.transport = transport

    def get_buffer(self, sizehint):
        return self.buffer

    def buffer_updated(self, nbytes):
        self.data += self.buffer[:nbytes]

    def connection_lost(self, exc):
        self.is_lost.set()


@pytest.mark.parametrize("use_uvloop", [False, True])
def test_reset_that_arrives_together_with_data_is_reported(use_uvloop):
    async def main():
        receiver, poll = Receiver(), select.poll()
        with socket.create_server(("127.0.0.1", 0)) as server:
            (info,) = socket.getaddrinfo(*server.getsockname(), type=socket.SOCK_STREAM)
            await connect_shared(receiver, info, None, None)
            with server.accept()[0] as other:
                other.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                other.sendall(b"answer")
        poll.register(receiver.transport.get_extra_info("socket"), select.POLLHUP)
        assert poll.poll(HANG_S * 1e3)
        await asyncio.wait_for(receiver.is_lost.wait(), HANG_S)
        assert receiver.data == b"answer"

    with asyncio.Runner(loop_factory=lambda: new_event_loop(use_uvloop=use_uvloop)) as runner:
        runner.run(main())
