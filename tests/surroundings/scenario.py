"""The program that runs in all surroundings: three hosts take writes, lose their leader, and compare their data.

Each host is a process with three nodes: one of a log, one of a machine in memory, and one of SQLite.
The program needs a private network, because its ports are fixed. Its `Plan` is in the variable PLAN, as JSON.
"""

import asyncio
import logging
import os
import sqlite3
import sys
import time
from contextlib import AsyncExitStack, closing
from pathlib import Path

import msgspec

from support.long_timeouts import TIMEOUTS, extend_for_nodes
from support.processes import Processes
from support.settling import make_leader, settled
from support.waiting import HANG_S, run
from totora import Client, Node, Settings, command
from totora.sqlite import SqlDatabase

PASSED = "the scenario has passed"
COMPARE_S = 4 * HANG_S
"""An emulated node on a busy machine needs minutes."""
LATITUDE = "52.501417"
"""SQLite 3.40 converts this text to different numbers on x86-64 and arm64."""


class Plan(msgspec.Struct):
    """pythons: the command that starts Python on each host."""

    host: str
    folder: str
    pythons: dict[int, list[str]]
    transport: str


class Names:
    def __init__(self):
        self.names = []

    def apply(self, name: str) -> None:
        self.names.append(name)

    def query(self, _: None) -> list[str]:
        return self.names

    def snapshot(self):
        return iter([msgspec.json.encode(self.names)])

    def restore(self, parts):
        self.names = msgspec.json.decode(b"".join(parts))


class Places(SqlDatabase):
    """Both `sqlite3.Row` and the comparison of a full-text table pass a connection or cursor to C code."""

    tables = """
        CREATE TABLE places (id INTEGER PRIMARY KEY, name TEXT, latitude decimal);
        CREATE VIRTUAL TABLE search USING fts5(name);
    """

    @command
    def add(self, name: str, latitude: str) -> float:
        self.db.row_factory = sqlite3.Row
        self.db.execute("INSERT INTO search VALUES (?)", (name,))
        added = self.db.execute("INSERT INTO places VALUES (NULL, ?, ?) RETURNING *", (name, latitude))
        return added.fetchall()[0]["latitude"]


def clusters(plan, places):
    """Return the arguments that the nodes and the client of each cluster share."""
    kinds = {7010: {"entry_type": str}, 7020: {"machine": Names()}, 7030: {"machine": places}}
    return [
        {"nodes": {id: f"{plan.host}:{port + id}" for id in plan.pythons}, **kind}
        for port, kind in kinds.items()
    ]


async def serve(plan, id):
    logging.basicConfig(level=logging.INFO)
    settings = Settings(**TIMEOUTS, transport=plan.transport)
    async with AsyncExitStack() as stack:
        for number, arguments in enumerate(clusters(plan, Places())):
            directory = Path(plan.folder, f"data-{id}-{number}")
            await stack.enter_async_context(Node(id, data_dir=directory, settings=settings, **arguments))
        await asyncio.Event().wait()


def read_places(places):
    with closing(places.connect()) as connection:
        connection.row_factory = sqlite3.Row
        return {row["name"]: row["latitude"] for row in connection.execute("SELECT * FROM places")}


async def compare(client, *, may_repair):
    """may_repair: whether a node may differ at first, and then copy the acknowledged rows by itself."""
    deadline_s = time.monotonic() + COMPARE_S
    while difference := await client.compare(timeout_s=COMPARE_S):
        assert may_repair, difference
        assert time.monotonic() < deadline_s, difference
        await asyncio.sleep(1)


async def drive(plan):
    places, acknowledged = Places(), {}

    def start(id):
        hosts.start(id, [*plan.pythons[id], "-m", "tests.surroundings.scenario", str(id)])

    async def write(leader, name, latitude):
        for client in clients:
            await settled(client, hosts)
            await make_leader(client, leader)
        await log.propose(name)
        await machine.apply(name)
        acknowledged[name] = await places.add(name, latitude)

    async def check():
        for client in clients:
            await settled(client, hosts)
        await compare(machine, may_repair=False)
        await compare(database, may_repair=plan.pythons[3] != plan.pythons[1])
        assert [entry.value async for entry in log.entries()] == list(acknowledged)
        assert await machine.query(None) == list(acknowledged)
        assert await asyncio.to_thread(read_places, places) == acknowledged

    async with AsyncExitStack() as stack:
        hosts = stack.enter_context(Processes(Path(plan.folder)))
        for id in plan.pythons:
            start(id)
        clients = [await stack.enter_async_context(Client(**each)) for each in clusters(plan, places)]
        log, machine, database = clients
        await write(1, "Köln", LATITUDE)
        await check()
        hosts.kill(1)
        await write(2, "東京" * 1_000, "35.5")  # It needs several packets, also when host 1 catches up.
        start(1)
        await check()


def main(id=None):
    plan = msgspec.json.decode(os.environ["PLAN"], type=Plan)
    extend_for_nodes()
    if id is None:
        run(drive(plan), 8 * HANG_S)
        print(PASSED, flush=True)  # noqa: T201
    else:
        asyncio.run(serve(plan, int(id)))


if __name__ == "__main__":
    main(*sys.argv[1:])
