"""A stop interrupts the SQL of a command, and records no outcome for it."""

import asyncio
import sqlite3
import threading
from contextlib import suppress

import pytest

from support.ports import free_addresses
from totora import Node, SqliteMachine
from totora.state.replica import replica

pytestmark = pytest.mark.slow

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n"


class Names(SqliteMachine):
    tables = "CREATE TABLE names (name)"

    def __init__(self, statement):
        self.statement = statement
        self.has_begun = threading.Event()

    def apply(self, name: str) -> None:
        self.db.execute("INSERT INTO names VALUES (?)", (name,))
        self.has_begun.set()
        with suppress(sqlite3.Error):
            self.db.execute(self.statement).fetchall()
            self.db.execute("INSERT INTO names VALUES ('end')")

    def query(self, _: None) -> list[str]:
        return [name for (name,) in self.db.execute("SELECT name FROM names")]


def test_stop_undoes_an_endless_command(tmp_path, monkeypatch):
    monkeypatch.setattr(replica, "DRAIN_NS", 10_000_000)
    nodes = free_addresses(1)

    async def main():
        machine = Names(ENDLESS)
        async with Node(1, nodes, machine=machine, data_dir=tmp_path) as node:
            request = asyncio.gather(node.apply("a", timeout_s=60), return_exceptions=True)
            assert await asyncio.to_thread(machine.has_begun.wait, 60)
        await request
        async with Node(1, nodes, machine=Names("SELECT 1"), data_dir=tmp_path) as node:
            assert await node.query(None, timeout_s=60) == ["a", "end"]

    asyncio.run(main())
