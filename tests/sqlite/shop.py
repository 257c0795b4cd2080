"""A ledger for tests with nodes, in two releases. `python -m tests.sqlite.shop ID NODES DIRECTORY` runs a node."""

import asyncio
import os
import signal
import sys
from contextlib import contextmanager
from typing import ClassVar

from support.long_timeouts import TIMEOUTS
from totora import Node, Settings, SqliteMachine


class Ledger(SqliteMachine):
    """Names that begin with "bad" fail after their insert."""

    tables = "CREATE TABLE rows (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT)"

    def apply(self, name: str) -> int:
        id = self.db.execute("INSERT INTO rows (name) VALUES (?)", (name,)).lastrowid
        if name.startswith("bad"):
            raise ValueError(name)
        return id

    def query(self, sql: str) -> list[tuple]:
        return self.db.execute(sql).fetchall()


class PricedLedger(Ledger):
    migrations: ClassVar = {2: "ALTER TABLE rows ADD COLUMN price; UPDATE rows SET price = id * 10"}


class CrashingLedger(Ledger):
    """It ends its process between the commit of the command "crash" and its answer."""

    must_crash = False

    def apply(self, name: str) -> int:
        self.must_crash |= name == "crash"
        return super().apply(name)

    @contextmanager
    def transaction(self):
        with super().transaction():
            yield
        if self.must_crash:
            os.kill(os.getpid(), signal.SIGKILL)


async def main(id: str, nodes: str, directory: str) -> None:
    settings = Settings(snapshot_bytes=1 << 14, segment_bytes=1 << 14, **TIMEOUTS)
    async with Node(int(id), nodes, machine=CrashingLedger(), data_dir=directory, settings=settings) as node:
        await node.stopped()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
