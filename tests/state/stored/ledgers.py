"""Stored machines with SQLite, written by hand. Each class adds some optional methods."""

import json
import sqlite3
from contextlib import contextmanager
from functools import partial

from totora import (
    Client,
    Settings,
)
from totora.offline.backup import BackupWriter
from totora.offline.download import back_up
from totora.sim import World
from totora.sim.env.disk import MemoryDisk


class Ledger:
    """Adds a row for each name, and returns their number. calls: what it was asked to do since its start."""

    is_storage_failure = None

    def __init__(self):
        self.calls = []

    def open(self, directory):
        self.db = sqlite3.connect(directory / "ledger.db", isolation_level=None)
        self.db.executescript(
            "PRAGMA synchronous = OFF; CREATE TABLE IF NOT EXISTS rows(at INTEGER PRIMARY KEY, name, total)"
        )

    def close(self):
        self.calls.append("close")
        self.db.close()

    def applied_index(self) -> int:
        return self.db.execute("SELECT coalesce(max(at), 0) FROM rows").fetchone()[0]

    def apply(self, name: str, index: int) -> int:
        self.calls.append(name)
        if name == "bad":
            raise ValueError(name)
        total = len(self.rows()) + 1
        self.db.execute("INSERT INTO rows VALUES (?, ?, ?)", (index, name, total))
        return total

    def query(self, _: None) -> list[str]:
        return [name for _, name, _ in self.rows()]

    def rows(self):
        return self.db.execute("SELECT * FROM rows ORDER BY at").fetchall()

    @contextmanager
    def writing(self):
        with self.db:
            self.db.execute("BEGIN")
            yield


class SavedLedger(Ledger):
    snapshot_is_copy = True

    def snapshot(self):
        return iter([json.dumps(row).encode() for row in self.rows()])

    def restore(self, parts):
        self.calls.append("restore")
        with self.writing():
            self.db.execute("DELETE FROM rows")
            self.db.executemany("INSERT INTO rows VALUES (?, ?, ?)", map(json.loads, parts))

    def content(self):
        self.calls.append("content")
        return iter([("rows", json.dumps(row).encode()) for row in self.rows()])

    def result_at(self, index):
        return {at: total for at, _, total in self.rows()}[index]


class FullLedger(SavedLedger):
    has_savepoints = True

    def open(self, directory):
        super().open(directory)
        self.db.executescript(
            "CREATE TABLE IF NOT EXISTS owner(name); CREATE TABLE IF NOT EXISTS results(at INTEGER PRIMARY KEY, data)"
        )

    def claim(self, owner):
        self.db.execute("INSERT INTO owner SELECT ? WHERE NOT EXISTS (SELECT * FROM owner)", (owner,))
        return self.db.execute("SELECT name FROM owner").fetchone()[0]

    def transaction(self):
        self.calls.append("begin")
        return self.writing()

    def keep_results(self, index, data):
        self.db.execute("INSERT OR REPLACE INTO results VALUES (?, ?)", (index, data))

    def kept_results(self, index):
        return dict(self.db.execute("SELECT * FROM results")).get(index)

    def forget_results(self, before_index):
        self.db.execute("DELETE FROM results WHERE at < ?", (before_index,))


def play(machine, size=1, **settings):
    """Run the decorated scenario with a started world and a client. Unlike a `Cluster`, a world lets replicas differ."""

    def run(scenario):
        async def main(world):
            await world.start_all()
            ports = world.client_ports(world.fork())
            async with Client(world.addresses, machine=Ledger, ports=lambda: ports) as client:
                await scenario(world, client)

        own = Settings(segment_bytes=1 << 16, **settings)
        World(1, size=size, machine=machine, settings=own).run(main)

    return run


async def make_backup(world):
    ports = world.client_ports(world.fork())
    await back_up([world.hosts[1].address], ports, partial(BackupWriter, MemoryDisk(), "backup"), 30)
