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
