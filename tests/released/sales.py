"""A node or a client of a `SqliteMachine`. It runs with releases since 0.7.0 and with the current package.

python -m tests.released.sales node HOLD ID FOLDER PORT...
python -m tests.released.sales client NAME PORT...     inserts rows

Both print "runs", and then answer each line of their input with a line of JSON. Any error ends them.
"""

import asyncio
import sqlite3
import sys
from contextlib import suppress
from pathlib import Path

from support.settling import make_leader
from support.waiting import HANG_S
from tests.released.orders import addresses, converse, end_at_an_error
from totora import Client, CommandFailed, Node, Settings, SqliteMachine


class Sales(SqliteMachine):
    # Names are not unique, so a command that is applied twice leaves two rows.
    tables = "CREATE TABLE sales (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT CHECK (name != ''));"

    def apply(self, command: list[str]) -> list[int]:
        return [self.db.execute("INSERT INTO sales (name) VALUES (?)", (name,)).lastrowid for name in command]

    def query(self, sql: str) -> list[tuple[int, str]]:
        return [tuple(row) for row in self.db.execute(sql)]


class Calls:
    """How a node or a client calls the machine."""

    def __init__(self):
        self.machine = Sales()

    def insert(self, caller, names):
        return caller.apply(names)

    def rows(self, caller):
        return caller.query("SELECT id, name FROM sales ORDER BY id")


async def serve(calls, hold, id, folder, nodes):
    async def answer(what):
        rows = await calls.rows(node)  # It waits for a leader.
        if what == "lead":
            return await make_leader(node, id)
        if what == "snapshot":
            return (await node.snapshot()).index
        if what == "status":
            status = node.status()
            return status.upgrade.rules_in_force, status.diverged
        return rows

    settings = Settings(request_timeout_s=HANG_S, hold=hold)
    data_dir = folder / f"node-{id}"
    async with Node(id, nodes, machine=calls.machine, data_dir=data_dir, settings=settings) as node:
        await converse(answer)


async def call(calls, prefix, nodes):
    rows, inserting = [], asyncio.Lock()

    async def keep_inserting():
        while True:
            async with inserting:
                name = f"{prefix}-{len(rows)}"
                with suppress(CommandFailed, sqlite3.IntegrityError):
                    await calls.insert(client, ["rolled back", ""])
                (id,) = await calls.insert(client, [name])
                rows.append((id, name))
            await asyncio.sleep(0.05)  # This limits the load.

    async def answer(what):
        if what == "pause":
            await inserting.acquire()
        if what == "resume":
            inserting.release()
        return rows

    async with Client(nodes, machine=calls.machine, settings=Settings(request_timeout_s=HANG_S)) as client:
        task = asyncio.create_task(keep_inserting())
        task.add_done_callback(end_at_an_error)
        await converse(answer)
        task.cancel()


def main(calls):
    role, *words = sys.argv[1:]
    if role == "node":
        asyncio.run(serve(calls, words[0] == "True", int(words[1]), Path(words[2]), addresses(words[3:])))
    else:
        asyncio.run(call(calls, words[0], addresses(words[1:])))


if __name__ == "__main__":
    main(Calls())
