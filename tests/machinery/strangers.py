"""Raw connections to a node, and a node for tests with them."""

import asyncio
import contextlib
import gc
import logging
import socket
import struct
from collections.abc import AsyncGenerator, Iterable
from contextlib import asynccontextmanager
from typing import Any, Final
from weakref import WeakSet

import msgspec

from support.ports import free_addresses
from support.waiting import HANG_S, eventually
from tests.machinery import probe
from totora import Address, Node, Settings
from totora.raft.links.streams import StreamEnd
from totora.raft.links.tcp import Links
from totora.raft.system.rate_limit import CAUSES_MAX
from totora.raft.wire import codec
from totora.raft.wire.codec import WireMessage
from totora.raft.wire.frames import FRAME_BYTES_MAX, FrameReader
from totora.raft.wire.handshake import Hello, Refusal, Welcome, decode_answer, encode_handshake
from totora.rules import RULES

__all__ = ["HANDSHAKE_S", "Host", "Stranger", "hello", "node_alone"]

HANDSHAKE_S: Final = 2.0

_SETTINGS: Final = Settings(
    heartbeat_s=0.005, election_min_s=0.01, election_max_s=0.02, handshake_timeout_s=HANDSHAKE_S
)
_LONG_TIMEOUTS: Final = Settings(heartbeat_s=0.005, election_min_s=0.01, election_max_s=0.02)
_RESET_AT_CLOSE: Final = struct.pack("ii", 1, 0)


class Stranger:
    """A raw TCP connection to a node."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._reader = FrameReader(FRAME_BYTES_MAX)

    @classmethod
    async def connect(cls, address: Address) -> Stranger:
        sock = socket.socket()
        sock.setblocking(False)
        # Closing resets the connection. Otherwise, its port would stay in use, and these tests open tens of thousands of
        # connections.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_AT_CLOSE)
        try:
            await asyncio.get_running_loop().sock_connect(sock, address)
        except BaseException:
            sock.close()
            raise
        return cls(sock)

    async def send(self, data: bytes) -> bool:
        """Send data. Returns False if the node has closed the connection."""
        try:
            await asyncio.get_running_loop().sock_sendall(self._sock, data)
        except ConnectionError:
            return False
        return True

    def finish(self) -> None:
        """Close the sending direction."""
        with contextlib.suppress(OSError):  # The node has closed the connection.
            self._sock.shutdown(socket.SHUT_WR)

    async def receive(self) -> bytes:
        """Return the next data. Empty: the node has closed the connection."""
        try:
            async with asyncio.timeout(HANG_S):
                return await asyncio.get_running_loop().sock_recv(self._sock, 1 << 16)
        except ConnectionError:
            return b""

    async def rest(self) -> bytes:
        """Return all data until the node closes the connection."""
        data = bytearray()
        while piece := await self.receive():
            data += piece
        return bytes(data)

    async def answer(self) -> Welcome | Refusal | None:
        """Return the answer to a Hello. None: the connection was closed without an answer."""
        while piece := await self.receive():
            for header, _ in self._reader.feed(piece):
                return decode_answer(header)
        return None

    async def message(self) -> WireMessage | None:
        while piece := await self.receive():
            for header, blob in self._reader.feed(piece):
                return codec.Decoder().decode(header, blob)
        return None

    async def greet(self, greeting: Hello) -> Welcome | Refusal | None:
        await self.send(b"".join(encode_handshake(greeting)))
        return await self.answer()

    def close(self) -> None:
        self._sock.close()


def hello(**fields: Any) -> Hello:
    """Return the Hello of a client, with these fields replaced."""
    usual = Hello("totora", 1, 1, "client", None, b"", 0, b"", 0, b"", "127.0.0.1", 1, None, rules=RULES)
    return msgspec.structs.replace(usual, **fields)


class Host:
    """A node that these connections use, with checks of its state."""

    def __init__(self, node: Node[str]) -> None:
        self.node = node
        self.address = node.address
        self._appended = 0
        self._term = node.status().term

    @property
    def links(self) -> Links:
        links = probe.links(self.node)
        assert isinstance(links, Links), "it listens on TCP"
        return links

    @property
    def unidentified(self) -> int:
        return len(self.links._unidentified)

    @property
    def clients(self) -> int:
        return len(self.links._accepted)

    async def append(self) -> None:
        """Check that the node commits entries, and that its status is correct."""
        self._appended += 1
        entry = await self.node.propose(f"entry {self._appended}", timeout_s=HANG_S)
        assert (await self.node.index_range(entry.index, entry.index)) == [entry]
        status = self.node.status()
        assert status.role == "leader"
        assert status.term == self._term, "nobody made it stand again"
        assert status.why is None
        assert entry.index <= status.commit_index <= status.last_index

    async def alone_again(self) -> None:
        """Wait until all connections are closed, and check that the node keeps nothing about them."""
        await eventually("no stream is left", lambda: not self.unidentified and not self.clients)
        engine = probe.engine(self.node)
        assert not engine._forwarded
        assert not self.links.unflushed
        assert len(self.links._logged) <= CAUSES_MAX
        await eventually("no stream is kept in memory", lambda: not streams_in_memory())

    async def stranger(self, greeting: Hello | None = None) -> Stranger:
        """Open a connection. With a Hello, the node must accept it."""
        stranger = await Stranger.connect(self.address)
        if greeting is not None:
            assert isinstance(await stranger.greet(greeting), Welcome)
        return stranger

    async def strangers(self, count: int) -> list[Stranger]:
        return list(await asyncio.gather(*(self.stranger() for _ in range(count))))


_ignored_streams: Final[WeakSet[StreamEnd]] = WeakSet()


def _streams() -> list[StreamEnd]:
    gc.collect()
    return [thing for thing in gc.get_objects() if issubclass(type(thing), StreamEnd)]


def ignore_existing_streams() -> None:
    """Exclude from `streams_in_memory` what other test modules have left in this process."""
    _ignored_streams.update(_streams())


def streams_in_memory() -> int:
    return sum(stream not in _ignored_streams for stream in _streams())


@asynccontextmanager
async def node_alone(
    records: Iterable[logging.LogRecord], *, long_timeouts: bool = False
) -> AsyncGenerator[Host]:
    """Run a cluster of one node. At the end, check that it works, and that it keeps nothing about closed connections.

    records: the collected log. It must contain nothing worse than a warning. long_timeouts: whether to use the default deadlines.
    """
    nodes = free_addresses(1)
    settings = _LONG_TIMEOUTS if long_timeouts else _SETTINGS
    async with Node(1, nodes, entry_type=str, settings=settings, data_dir=":memory:") as node:
        await eventually("it leads", lambda: node.status().role == "leader")
        host = Host(node)
        await host.append()
        yield host
        await host.append()
        await host.alone_again()
    errors = [record for record in records if record.levelno > logging.WARNING or record.exc_info]
    assert errors == []
