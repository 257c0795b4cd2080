"""Ordinary statements do no work that grows with the schema, at the client, the leader or a follower.

The tests count Python's calls, and SQLite's steps on all connections to the nodes' files.
"""

import sqlite3
from contextlib import closing, suppress
from functools import partial
from itertools import count

import pytest

from tests.sqlite.calls import calls_of
from tests.sqlite.connections.local.hosts import begin_request, running_host
from totora.sim import Cluster
from totora.sim.env.clock import VirtualLoop
from totora.sqlite import SqlDatabase
from totora.sqlite.disk import files

pytestmark = pytest.mark.slow

# SQLite searches its counters of AUTOINCREMENT one by one, so the table that the statements use has the first.
SCHEMA = """
    CREATE TABLE items (id INTEGER PRIMARY KEY AUTOINCREMENT, name text UNIQUE,
        parent REFERENCES items DEFERRABLE INITIALLY DEFERRED);
    CREATE INDEX children ON items (parent);
    CREATE VIEW names AS SELECT name FROM items;
    INSERT INTO items (name) VALUES ('first');
"""
FULL_TEXT = """
    CREATE VIRTUAL TABLE texts USING {} (name);
    CREATE TRIGGER indexing AFTER INSERT ON items BEGIN INSERT INTO texts (name) VALUES (NULL); END;
"""
UNUSED = """
    CREATE TABLE t{0} (id INTEGER PRIMARY KEY AUTOINCREMENT, parent REFERENCES t0, is_ignored);
    CREATE INDEX i{0} ON t{0} (parent);
    INSERT INTO t{0} DEFAULT VALUES;
"""
UNUSED_COUNT = 60

READ = "SELECT * FROM names LIMIT 1"
NEW_READ = "SELECT name, {} FROM items LIMIT 1"
INSERT = "INSERT INTO items (name) VALUES (NULL) RETURNING id"
UPDATE = "UPDATE items SET parent = NULL WHERE id = 1"
STATEMENTS = {
    "read": [READ],
    "new text": [NEW_READ],
    "wrong read": ["SELECT missing FROM items"],
    "insert": [INSERT, "INSERT INTO items DEFAULT VALUES"],
    "ignored row": ["INSERT OR IGNORE INTO items (name) VALUES ('first')"],
    "upsert": ["INSERT INTO items (name) VALUES ('first') ON CONFLICT DO UPDATE SET parent = NULL"],
    "update": [UPDATE, READ],
    "delete": ["DELETE FROM items WHERE id = 0"],
    "duplicate": ["INSERT INTO items (name) VALUES ('first') RETURNING id"],
    "orphan": ["UPDATE items SET parent = 0 WHERE id = 1"],
    "wrong value": [UPDATE, *["UPDATE items SET name = json('[') WHERE id = 1"] * 2],
    "wrong table": ["DELETE FROM missing"],
    "savepoint": ["SAVEPOINT a", INSERT, "ROLLBACK TO a", "RELEASE a"],
}
CASES = {
    f"{name}, {end or 'autocommit'}": ["BEGIN", *statements, end] if end else statements
    for name, statements in STATEMENTS.items()
    for end in ("", "COMMIT", "ROLLBACK")
}
NUMBERS = count()


@pytest.fixture
def steps(monkeypatch):
    """A list that grows by one item with each step of SQLite. That needs no call of Python code."""
    steps, with_pragmas = [], files._with_pragmas

    def counting(connection, pragmas):
        connection.set_progress_handler(partial(steps.append, None), 1)
        return with_pragmas(connection, pragmas)

    monkeypatch.setattr(files, "_with_pragmas", counting)
    monkeypatch.setattr(VirtualLoop, "sql_steps_max", 0)
    return steps


def execute_script(database, script):
    with closing(database.connect()) as db:
        db.executescript(f"BEGIN; {script} COMMIT")


def add_unused_tables(database):
    execute_script(database, "".join(map(UNUSED.format, range(UNUSED_COUNT))))


def execute(database, statements, read=None):
    """Execute these on a new connection, as a request of Django does."""
    with closing(
        database.connect(isolation_level=None, detect_types=sqlite3.PARSE_DECLTYPES, read=read)
    ) as db:
        begin_request(db, uses_snapshots=True)
        for sql in ("PRAGMA foreign_keys = ON", *statements):
            with suppress(sqlite3.IntegrityError, sqlite3.OperationalError):
                db.execute(sql.format(next(NUMBERS))).fetchall()


@pytest.mark.parametrize("module", [None, "fts5", "fts4"])
def test_steps_do_not_grow_with_unused_tables(module, steps):
    def steps_of(statements):
        steps.clear()
        execute(database, statements)
        cluster.advance(0.2)  # The followers apply the entries.
        return len(steps)

    def measure():
        # The least of several runs omits the filling of caches, and the occasional merge of a full-text index.
        return {name: min(steps_of(statements) for _ in range(3)) for name, statements in CASES.items()}

    with Cluster(3, machine=SqlDatabase) as cluster:
        database = cluster.start().settle().attach(SqlDatabase())
        execute_script(database, SCHEMA + (FULL_TEXT.format(module) if module else ""))
        few = measure()
        add_unused_tables(database)
        if module == "fts4":
            # With this module, each write deletes a counter of totora, which SQLite finds only by reading all.
            execute_script(database, "DELETE FROM sqlite_sequence WHERE name != 'items';")
        many = measure()
    assert all(few.values())
    assert {name: (few[name], many[name]) for name in CASES if many[name] >= few[name] + UNUSED_COUNT} == {}


def test_calls_do_not_grow_with_unused_tables():
    def measure():
        statements = [sql for each in CASES.values() for sql in each]
        return min(calls_of(execute, database, statements) for _ in range(2))

    with Cluster(1, machine=SqlDatabase) as cluster:
        database = cluster.start().settle().attach(SqlDatabase())
        execute_script(database, SCHEMA)
        few = measure()
        add_unused_tables(database)
        assert measure() < 1.01 * few


def test_steps_of_local_reads_do_not_grow_with_unused_tables(steps, tmp_path):
    def measure():
        steps.clear()
        host.local.clear()
        execute(host.database, [READ, NEW_READ, "BEGIN", READ, NEW_READ, "COMMIT"], "local")
        return len(steps)

    with running_host(tmp_path) as host:
        execute_script(host.database, SCHEMA)
        few = min(measure() for _ in range(5))
        add_unused_tables(host.database)
        assert min(measure() for _ in range(5)) < few + UNUSED_COUNT
        assert len(host.local) >= 2
