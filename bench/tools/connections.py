"""Measure the memory that a node needs for each idle client.

    python -m bench.connections [--clients 500] [--rounds 3]

Each client makes one read and stays connected. Prints one JSON line for each round.
"""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

from bench.harness.cluster import running
from bench.harness.options import argument_parser
from bench.harness.output import emit
from bench.harness.usage import memory_bytes
from totora import Address, Client

__all__ = ["main"]


async def bytes_per_client(nodes: dict[int, Address], pid: int, count: int) -> float:
    async with AsyncExitStack() as stack:

        async def connect() -> None:
            client = await stack.enter_async_context(Client(nodes, entry_type=bytes))
            await client.index_range(1, 1)

        await connect()  # The first one also pays for what all share.
        before = memory_bytes(pid)
        for _ in range(count):
            await connect()
        grown = memory_bytes(pid) - before
    return grown / count


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--clients", type=int, default=500)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    for _ in range(options.rounds):
        with running(1, None) as cluster:
            each = asyncio.run(bytes_per_client(cluster.nodes, cluster.leader().process.pid, options.clients))
        emit(clients=options.clients, kib_each=each / 1024)


if __name__ == "__main__":
    main()
