"""Existing SQLite files, and the commands that move them into a cluster and out of it."""

import sqlite3
import sys
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import patch

from tests.cli.in_process import invoke
from totora import SqliteMachine


class Statements(SqliteMachine):
    def apply(self, sql: str) -> list:
        return self.db.execute(sql).fetchall()

    def query(self, sql: str) -> list:
        return self.db.execute(sql).fetchall()


def machine_of(tables, migrations=None):
    return type("Shop", (Statements,), {"tables": tables, "migrations": migrations or {}})


def execute(file, script):
    with closing(sqlite3.connect(file)) as db:
        db.create_collation("backwards", lambda a, b: (a < b) - (a > b))
        db.create_function("own", 1, str, deterministic=True)
        db.executescript("PRAGMA synchronous = OFF;" + script)
    return file


def select(file, sql):
    with closing(sqlite3.connect(file)) as db:
        db.text_factory = lambda data: data.decode(errors="surrogateescape")
        return db.execute(sql).fetchall()


def schema_of(file):
    """Like `sqlite3 FILE .schema`."""
    text = "".join(f"{sql};\n" for (sql,) in select(file, "SELECT sql FROM sqlite_master WHERE sql NOTNULL"))
    return text.replace("CREATE TABLE '", "CREATE TABLE IF NOT EXISTS '")


def totora(*words, machine=None):
    sys.modules["moved_service"] = SimpleNamespace(machine=machine)
    options = ("--objects", "moved_service:machine") if machine else ()
    try:
        with patch.object(sys, "path", sys.path[:]):
            result = invoke(*map(str, words), *options)
    finally:
        del sys.modules["moved_service"]
    if not isinstance(result.exception, SystemExit | None):
        raise result.exception
    return result


def restore(file, machine, *options, id=1, nodes=None):
    """Into the directory beside the file that has the ID as its name."""
    listed = ",".join(
        f"{each}={host}:{port}" for each, (host, port) in (nodes or {1: ("127.0.0.1", 1)}).items()
    )
    data = file.parent / str(id)
    return totora("restore", file, "--data", data, "--id", id, "--nodes", listed, *options, machine=machine)


def export(source, file, *options, machine=None):
    result = totora("export", "--data", source, "--sqlite", file, "--force", *options, machine=machine)
    assert result.exit_code == 0, result.output
    return file


SIMPLE = "CREATE TABLE t (a); INSERT INTO t VALUES (1), (2);"

WORDS = "INSERT INTO t (rowid, a) VALUES (3, 'red pear'), (9, 'green pear');"

SEARCH = "SELECT rowid, * FROM t WHERE t MATCH 'pear'"

COUNTED = "CREATE TABLE t (a INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO t VALUES (1), (7); DELETE FROM t WHERE a = 7;"

KEPT = {
    "values": (
        "CREATE TABLE t (a); INSERT INTO t VALUES (NULL), (''), (x''), (1.0), (9e999), ('1'), (CAST(x'ff00fe' AS TEXT));",
        "SELECT a, typeof(a) FROM t",
    ),
    "rowids": (SIMPLE + "DELETE FROM t WHERE a = 1;", "SELECT rowid, a FROM t"),
    "counter": (COUNTED, "SELECT * FROM sqlite_sequence"),
    "statistics": (SIMPLE + "CREATE INDEX i ON t (a); ANALYZE;", "SELECT a FROM t INDEXED BY i"),
    "WAL": ("PRAGMA page_size = 512; PRAGMA journal_mode = WAL;" + SIMPLE, "SELECT * FROM sqlite_master, t"),
    "names": (
        'CREATE TABLE [a"; b] ([c d] PRIMARY KEY DESC, e AS (1) STORED) WITHOUT ROWID; INSERT INTO [a"; b] VALUES (1);',
        'SELECT * FROM [a"; b]',
    ),
    "trigger": (
        SIMPLE
        + "CREATE VIEW v AS SELECT * FROM t; CREATE TRIGGER r AFTER INSERT ON t BEGIN DELETE FROM t; END;",
        "SELECT a, sql FROM v, sqlite_master",
    ),
    "FTS5": (
        (
            f"CREATE VIRTUAL TABLE t USING fts5(a); {WORDS} INSERT INTO t (t, rank) VALUES ('rank', 'bm25(9.0)');"
            "CREATE VIRTUAL TABLE v USING fts5vocab(t, row); VACUUM;"
        ),
        "SELECT t.rowid, a, rank, term FROM t('red'), v",
    ),
    "FTS3": (f"CREATE VIRTUAL TABLE t USING fts3(a); {WORDS}", SEARCH),
    "FTS4": (
        f"CREATE VIRTUAL TABLE t USING fts4(a, languageid=l); {WORDS} UPDATE t SET l = 2;",
        SEARCH + " AND l = 2",
    ),
    "R*Tree": (
        "CREATE VIRTUAL TABLE t USING rtree(id, a, b, +c); INSERT INTO t VALUES (4, 0.1, 0.7, 'x');",
        "SELECT * FROM t",
    ),
}
