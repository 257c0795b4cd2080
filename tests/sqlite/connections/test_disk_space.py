"""The leader refuses a write that does not fit on its disk, at every entrance. The tests only pretend that space is short."""

import re
import shutil
import sqlite3
from types import SimpleNamespace

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.sqlite.connections import scenarios
from tests.sqlite.connections.play import begin
from totora import CommandInterrupted, Node, Settings, command
from totora.sim.sqlite_connections import execute, read
from totora.sqlite import SqlDatabase
from totora.sqlite.disk import files
from totora.sqlite.methods import space

MIB = 1 << 20
LARGE = f"INSERT INTO items VALUES (zeroblob({3 * MIB}))"
REFUSAL = r"needs about (\d+) MiB .* only 2 MiB"


class Items(SqlDatabase):
    tables = "CREATE TABLE items (content)"

    @command
    def change(self, text: str) -> None:
        self.db.execute(text)


@pytest.fixture
def disk(monkeypatch):
    found = SimpleNamespace(total=1 << 40, free=2 * MIB)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: found)
    return found


@pytest.fixture
def serve(tmp_path):
    """Runs a scenario with a machine and its node."""
    nodes, settings = free_addresses(1), Settings(request_timeout_s=HANG_S, segment_bytes=MIB)

    async def whole(scenario, machine):
        async with Node(1, nodes, machine=machine, data_dir=tmp_path, settings=settings) as node:
            await scenario(machine, node)

    return lambda scenario, kind=Items: run(whole(scenario, kind()))


async def write(database, text):
    await scenarios.write(database, text, ())


async def transact(database, *statements):
    transaction = begin(database)
    for each in statements:
        await execute(transaction, *each)
    await transaction.commit()


async def stored_bytes(database):
    return (await read(database, "SELECT total(length(content)) FROM items"))[0][0]


WRITES = {
    "method": lambda db: db.change(LARGE),
    "autocommit": lambda db: write(db, LARGE),
    "transaction": lambda db: transact(db, [LARGE]),
    "parameter": lambda db: transact(db, ["INSERT INTO items VALUES (?)", bytes(3 * MIB)]),
    "small statements": lambda db: transact(db, *[[f"INSERT INTO items VALUES (zeroblob({MIB // 4}))"]] * 12),
}


@pytest.mark.parametrize("entrance", WRITES)
def test_write_is_refused_until_it_fits(entrance, disk, serve):
    @serve
    async def _(database, node):
        for _ in range(2):
            with pytest.raises((sqlite3.OperationalError, CommandInterrupted), match=REFUSAL) as raised:
                await WRITES[entrance](database)
            assert entrance == "method" or raised.value.sqlite_errorname == "SQLITE_FULL"
        assert 2 < int(re.search(REFUSAL, str(raised.value))[1]) <= 11
        assert await stored_bytes(database) == 0
        disk.free = 11 * MIB  # This is far below the margin of `disk_low`.
        await WRITES[entrance](database)
        disk.free = 0
        assert await stored_bytes(database) == 3 * MIB
        await write(database, "DELETE FROM items WHERE rowid = 1")
        assert await stored_bytes(database) < 3 * MIB


def test_commit_is_refused_if_the_disk_has_filled_since_the_last_statement(disk, serve):
    @serve
    async def _(database, node):
        disk.free = 1 << 30
        await execute(transaction := begin(database), LARGE)
        disk.free = 2 * MIB
        with pytest.raises(sqlite3.OperationalError, match=REFUSAL):
            await transaction.commit()
        assert await stored_bytes(database) == 0


def test_update_that_adds_no_page_needs_room_in_the_wal(disk, serve, monkeypatch):
    monkeypatch.setattr(files, "WRITER_PRAGMAS", (*files.WRITER_PRAGMAS, "cache_size = 20"))
    monkeypatch.setattr(space, "BRIEF_NS", 0)

    @serve
    async def _(database, node):
        for _ in range(20):
            await write(database, "INSERT INTO items VALUES (zeroblob(20000))")
        with pytest.raises(sqlite3.OperationalError, match=REFUSAL):
            await write(database, "UPDATE items SET content = randomblob(20000)")
        await write(database, "DELETE FROM items WHERE rowid = 1")


@pytest.mark.parametrize("brief_ns", [0, HANG_S * 10**9])
def test_update_of_many_rows_needs_room_although_it_fits_into_the_cache(brief_ns, disk, serve, monkeypatch):
    monkeypatch.setattr(space, "BRIEF_NS", brief_ns)

    @serve
    async def _(database, node):
        for _ in range(5):
            await write(database, "INSERT INTO items VALUES " + ", ".join(["(zeroblob(3000))"] * 200))
        for send in database.change, lambda text: write(database, text):
            with pytest.raises((sqlite3.OperationalError, CommandInterrupted), match=REFUSAL):
                await send("UPDATE items SET content = randomblob(3000)")
        disk.free = 0
        await write(database, "DELETE FROM items WHERE rowid <= 250")


def test_small_writes_look_at_no_file(serve, monkeypatch):
    looks = []
    monkeypatch.setattr(space, "BRIEF_NS", HANG_S * 10**9)
    monkeypatch.setattr(space.SpaceCheck, "_needed_bytes", lambda *_: looks.append(1) or 0)

    @serve
    async def _(database, node):
        text = "INSERT INTO items VALUES (zeroblob(100000))"
        for _ in range(8):
            await database.change(text)
            await write(database, text)
            await transact(database, [text])
        assert not looks
        await database.change(LARGE)
        assert looks


def test_migration_that_does_not_fit_leaves_the_former_version(disk, serve):
    async def upgrade(database, node):
        failure = await eventually("it has failed", lambda: node.status().upgrade.failed_migration)
        assert re.search(REFUSAL, failure)
        assert await stored_bytes(database) == 1

    serve(lambda database, _: database.change("INSERT INTO items VALUES ('a')"))
    serve(upgrade, type("Items", (Items,), {"migrations": {2: LARGE}}))


def test_change_of_the_schema_needs_room_although_it_counts_no_rows(disk, serve, monkeypatch):
    text = "ALTER TABLE wide DROP COLUMN first"
    monkeypatch.setattr(space, "BRIEF_NS", 0)

    async def scenario(database, node):
        await write(database, "CREATE TABLE wide (first, content)")
        for _ in range(5):
            await write(database, "INSERT INTO wide VALUES " + ", ".join(["(5, zeroblob(3000))"] * 200))
        with pytest.raises(sqlite3.OperationalError, match=REFUSAL):
            await write(database, text)
        disk.free = 11 * MIB
        await write(database, text)

    serve(scenario, SqlDatabase)
