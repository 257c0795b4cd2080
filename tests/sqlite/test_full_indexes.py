"""A write whose full-text index SQLite cannot store fails before it is logged, and stops no node."""

import sqlite3
from contextlib import ExitStack, closing, suppress
from functools import cache
from typing import ClassVar

import pytest

from tests.sqlite.pairs import Pair, Scripted
from totora import SqliteMachine, command
from totora.rules import RULES
from totora.sim.sqlite_connections import ConnectedCluster, execute, read
from totora.sqlite.connections.client.transaction import Transaction
from totora.sqlite.connections.rows import Sizes
from totora.sqlite.methods.data import RecordedData
from totora.sqlite.running.commands import CommandConnection

pytestmark = pytest.mark.slow

SETTING = "INSERT INTO texts (texts, rank) VALUES ('{}', {})"
INSERT = "INSERT INTO texts (body) VALUES ('word')"
OPTIMIZE = "INSERT INTO texts (texts) VALUES ('optimize')"
REMEDY = "an FTS5 index has 2,000 segments: then run its command 'optimize'"


def segments(count, last_rowid):
    """Return a statement that adds this many segments, because FTS5 begins another one at each falling rowid."""
    return (
        f"WITH RECURSIVE up(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM up WHERE n + 1 < {count}) "
        f"INSERT INTO texts (rowid, body) SELECT {last_rowid} - n, 'word' FROM up"
    )


@cache
def filling():
    """Return the statements that leave an index without room for another segment, as plain SQLite shows."""
    first = [
        "CREATE VIRTUAL TABLE texts USING fts5(body)",
        SETTING.format("automerge", 0),
        segments(160, 200),
        SETTING.format("crisismerge", 2_000),
    ]
    count = 0
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.executescript(";".join(first))
        with suppress(sqlite3.OperationalError):
            while count < 9_000:
                db.execute("INSERT INTO texts (rowid, body) VALUES (?, 'word')", (10_000 - count,))
                count += 1
    assert count < 9_000, "FTS5 has a limit of segments"
    return [*first, segments(count, 10_000)]


INDIRECT = f"""
    CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1);
    CREATE TABLE child (id UNIQUE REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1);
    CREATE TRIGGER deleted AFTER DELETE ON child BEGIN {INSERT}; END;
    CREATE TABLE noted (v UNIQUE); CREATE TRIGGER added AFTER INSERT ON noted BEGIN {INSERT}; END;
    CREATE VIEW shown AS SELECT 1 AS v; CREATE TRIGGER instead INSTEAD OF INSERT ON shown BEGIN {INSERT}; END;
"""
WAYS = {
    "insert": [INSERT],
    "update": ["UPDATE texts SET body = 'other' WHERE rowid = 100"],
    "delete": ["DELETE FROM texts WHERE rowid = 100"],
    "trigger": ["INSERT INTO noted VALUES (1)"],
    "trigger with returning": ["INSERT INTO noted VALUES (1) RETURNING v"],
    "view": ["INSERT INTO shown VALUES (1)"],
    "cascade": ["DELETE FROM parent"],
    "partly failed": ["INSERT OR FAIL INTO noted VALUES (1), (1)"],
    "before another table": [INSERT, "INSERT INTO plain (v) VALUES (1)"],
    "before a failed statement": [INSERT, "INSERT INTO plain (v) VALUES (json('malformed'))"],
    "savepoint": ["SAVEPOINT nested", INSERT],
}


@pytest.fixture
def pair(tmp_path):
    pair = Pair((RecordedData(Scripted()), RecordedData(Scripted())))
    with ExitStack() as stack:
        for name, node in zip("ab", pair.nodes, strict=True):
            (tmp_path / name).mkdir()
            node.open(tmp_path / name)
            stack.callback(node.close)
        yield pair


def ignoring_errors(statements):
    def run(db):
        for sql in statements:
            with suppress(sqlite3.Error):
                db.execute(sql).fetchall()

    return run


def test_command_fails_alone_however_it_reaches_a_full_index(pair):
    assert pair.commit(*filling(), INDIRECT) == [None] * 6
    for name, statements in WAYS.items():
        for following in [], ["INSERT INTO plain (v) VALUES (2)"]:
            before, error, *after = pair.commit(
                "UPDATE one SET v = v + 1", ignoring_errors(statements), *following
            )
            assert (before, after) == (None, [None] * len(following)), name
            assert REMEDY in error, name
    assert pair.commit(OPTIMIZE, INSERT) == [None, None]


@pytest.mark.parametrize(
    ("sql", "needs_flush"),
    [
        ("INSERT INTO items VALUES (1), (2)", False),
        ("UPDATE items SET v = 3", False),
        ("SELECT * FROM texts WHERE texts MATCH 'word'", False),
        (INSERT, True),
    ],
)
@pytest.mark.parametrize("module", ["fts3", "fts4", "fts5"])
def test_only_a_write_to_a_full_text_table_costs_a_flush(pair, monkeypatch, module, sql, needs_flush):
    pair.commit(f"DROP TABLE old; CREATE VIRTUAL TABLE texts USING {module}(body); CREATE TABLE items (v)")
    flushes, flush = [], CommandConnection.flush_indexes
    monkeypatch.setattr(CommandConnection, "flush_indexes", lambda self: flushes.append(flush(self)))
    assert pair.commit(sql) == [None]
    assert len(flushes) == needs_flush


@pytest.mark.parametrize("script", [INSERT, f"{OPTIMIZE}; {INSERT}"], ids=["full", "optimized"])
def test_trial_of_a_migration_finds_a_full_index(tmp_path, script):
    class Loaded(SqliteMachine):
        tables = ";".join(filling())
        migrations: ClassVar = {2: script}

        @command
        def nothing(self) -> None: ...

    with closing(RecordedData(Loaded())) as data:
        data.open(tmp_path)
        failure = data.try_version(2, RULES, lambda: False)
    if script == INSERT:
        assert "has failed in writing the full-text indexes" in failure
    else:
        assert failure is None


def test_transaction_of_a_connection_fails_alone():
    async def scenario():
        leader = await cluster.world.elected_among(*cluster.world.nodes)
        database = await cluster.client(leader.id)

        async def transact(*statements):
            transaction = Transaction(database, has_foreign_keys=True, timeout_s=30)
            for sql in statements:
                await execute(transaction, sql)
            await transaction.commit()

        for sql in filling():
            await transact(sql)
        with pytest.raises(sqlite3.OperationalError, match=REMEDY):
            await transact(INSERT)
        await transact(OPTIMIZE)
        await transact("INSERT INTO texts (body) VALUES ('later')")
        assert await read(database, "SELECT body FROM texts WHERE rowid > 10000") == [("later",)]
        assert all(cluster.world.hosts[id].up for id in cluster.world.nodes)

    cluster = ConnectedCluster(0, sizes=Sizes(), transport="tcp", snapshot_bytes=None)
    cluster.run(scenario)
