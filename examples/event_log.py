"""An event log that keeps each order until its consumer has handled it. Kill any of its processes, and start it again.

    export NODES=1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003
    python -m examples.event_log node $NODES 1 data/1     # likewise 2 and 3
    python -m examples.event_log order $NODES tea milk
    python -m examples.event_log consume $NODES orders.db

The consumer stores its position in the same transaction as its work, so it handles each order once. Now and then it appends that
position to the log. Every member reads it there, and trims its own log.
"""

import asyncio
import sqlite3
import sys
from collections.abc import Callable, Coroutine
from contextlib import closing, suppress

import msgspec

from totora import Client, Compacted, Node, OutcomeUnknown, Settings, Unavailable

# The sizes are small, so that a trial soon deletes files.
SETTINGS = Settings(keep_until_trimmed=True, snapshot_bytes=64 << 10, segment_bytes=64 << 10)
REPORT_EVERY = 20


class Ordered(msgspec.Struct, tag=True):
    item: str


class Handled(msgspec.Struct, tag=True):
    """The consumer no longer needs the entries up to this index."""

    index: int


Event = Ordered | Handled


async def run_node(nodes: str, id: str, data_dir: str) -> None:
    node: Node[Event] = Node(int(id), nodes, entry_type=Event, data_dir=data_dir, settings=SETTINGS)
    async with node:
        await trim_as_reported(node)


async def trim_as_reported(node: Node[Event]) -> None:
    """A restart forgets the calls of `trim`. The last report follows the entries that it gives up, so the log still has it."""
    while True:
        # After a long absence, the log of this member begins again where that of the leader does. Only later reports matter.
        with suppress(Compacted):
            async for entry in node.watch("oldest"):
                if isinstance(entry.value, Handled):
                    node.trim(entry.value.index + 1)
                    print(f"the log begins at index {node.status().first_index}", flush=True)


async def order(nodes: str, *items: str) -> None:
    client: Client[Event] = Client(nodes, entry_type=Event)
    async with client:
        for item in items:
            entry = await client.propose(Ordered(item))
            print(f"ordered at index {entry.index}")


async def consume(nodes: str, path: str) -> None:
    client: Client[Event] = Client(nodes, entry_type=Event)
    with closing(sqlite3.connect(path)) as database:
        database.execute("CREATE TABLE IF NOT EXISTS orders (log_index INTEGER PRIMARY KEY, item TEXT)")
        count, last_index = database.execute("SELECT count(*), max(log_index) FROM orders").fetchone()
        async with client:
            async for entry in client.watch("oldest" if last_index is None else last_index + 1):
                if not isinstance(entry.value, Ordered):
                    continue
                with database:
                    database.execute("INSERT INTO orders VALUES (?, ?)", (entry.index, entry.value.item))
                count += 1
                print(f"handled order {count}", flush=True)
                if count % REPORT_EVERY == 0:
                    await report(client, entry.index)


async def report(client: Client[Event], index: int) -> None:
    try:
        await client.propose(Handled(index))
    except (Unavailable, OutcomeUnknown) as error:
        print(f"the log keeps its entries until the next report: {error}", flush=True)


if __name__ == "__main__":
    commands: dict[str, Callable[..., Coroutine[None, None, None]]] = {
        "node": run_node,
        "order": order,
        "consume": consume,
    }
    asyncio.run(commands[sys.argv[1]](*sys.argv[2:]))
