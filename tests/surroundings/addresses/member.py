"""Runs one node until SIGTERM. As a program, it takes a `Start` as JSON, so that an earlier release can run it."""

import asyncio
import logging
import signal
import sys
from contextlib import AsyncExitStack, closing, suppress
from functools import partial

import msgspec

from support.long_timeouts import extend_for_nodes
from totora import Discovery, Node, Settings, tls_contexts

TIMES = {"heartbeat_s": 0.05, "election_min_s": 0.5, "election_max_s": 0.8}
OWN_PORT_OFFSET = 1_000
"""The program's own connections use another port, because the node's port serves the client of the test."""


class Start(msgspec.Struct):
    """The arguments of a node.

    transport: "tcp", "udp", "tls", or "own" for the program's own connections.
    proxy: the host on which a proxy accepts connections for the node, if any.
    """

    id: int
    nodes: dict[int, tuple[str, int]]
    transport: str
    data_dir: str
    join: bool
    bind: tuple[str, int] | None
    tls_files: list[str]
    proxy: str | None
    discovers: bool


class Connection:
    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer

    async def send(self, data):
        self.writer.write(data)

    async def recv(self):
        return await self.reader.read(65_536)

    async def close(self):
        self.writer.close()


async def dial(address):
    return Connection(*await asyncio.open_connection(address[0], address[1] + OWN_PORT_OFFSET))


async def copy(reader, writer):
    with closing(writer), suppress(OSError):
        while data := await reader.read(65_536):
            writer.write(data)


async def forward(address, reader, writer):
    with closing(writer), suppress(OSError):
        answers, requests = await asyncio.open_connection(*address)
        await asyncio.gather(copy(reader, requests), copy(answers, writer))


async def serve(start):
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, (stop := asyncio.Event()).set)
    own = start.nodes[start.id]
    host, port = bind = start.bind or own
    is_own = start.transport == "own"
    node = Node(
        start.id,
        Discovery([("founders", 7000)], expect=3, address=own) if start.discovers else start.nodes,
        entry_type=str,
        data_dir=start.data_dir,
        join=start.join and not start.discovers,
        bind=bind if is_own else start.bind,
        settings=Settings(transport="udp" if start.transport == "udp" else "tcp", **TIMES),
        tls=tls_contexts(*start.tls_files) if start.tls_files else None,
        insecure_plaintext=not start.tls_files,
        dial=dial if is_own else None,
        authenticated=is_own,
    )
    if start.proxy:
        await asyncio.start_server(partial(forward, own), start.proxy, port)
    async with node, AsyncExitStack() as stack:
        if is_own:
            server = await asyncio.start_server(
                lambda *ends: node.serve(Connection(*ends)), host, port + OWN_PORT_OFFSET
            )
            stack.callback(server.close)
        await stop.wait()


def main(start):
    layout = "%(asctime)s %(levelname)s %(name)s %(message)s"
    logging.basicConfig(filename=f"{start.data_dir}.log", level="INFO", format=layout)
    extend_for_nodes()
    asyncio.run(serve(start))


if __name__ == "__main__":
    main(msgspec.json.decode(sys.argv[1], type=Start))
