"""A machine whose commands and queries are functions, and the calls that a node would make."""

import sqlite3
import subprocess
import sys
from collections import defaultdict
from contextlib import contextmanager

import msgspec

from totora import SqliteMachine

TABLES = "CREATE TABLE items (id INTEGER PRIMARY KEY, name UNIQUE)"
UP_TO = "WITH RECURSIVE up(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM up LIMIT {})"
ENDLESS = f"{UP_TO.format(-1)} SELECT count(*) FROM up"
READER = """
import sqlite3, sys
db = sqlite3.connect(sys.argv[1] + "?mode=ro", uri=True)
print(db.execute("SELECT count(*) FROM items").fetchall(), flush=True)
sys.stdin.read()
"""


class Anything(SqliteMachine):
    tables = TABLES

    def apply(self, command):
        return self.db.execute(command).fetchall() if isinstance(command, str) else command(self.db)

    def query(self, query):
        return self.db.execute(query).fetchall() if isinstance(query, str) else query(self.db)


def machine_with(tables=TABLES, migrations=None):
    return type("Shop", (Anything,), {"tables": tables, "migrations": migrations or {}})


def run(machine, *commands):
    """Apply the commands in one transaction. Returns their results or errors."""
    outcomes = []
    with machine.transaction():
        for index, command in enumerate(commands, machine.applied_index() + 1):
            try:
                outcomes.append(machine.apply(command, index))
            except Exception as error:
                if machine.is_storage_failure(error):
                    raise
                outcomes.append(error)
    return outcomes


def run_all(machine, *commands):
    """Like `run`, for commands that must succeed."""
    outcomes = run(machine, *commands)
    for outcome in outcomes:
        if isinstance(outcome, Exception):
            raise outcome
    return outcomes


def add(name):
    return lambda db: db.execute("INSERT INTO items (name) VALUES (?)", (name,)).lastrowid


def names(machine):
    return [name for (name,) in machine.query("SELECT name FROM items ORDER BY id")]


def error_of(name):
    error = sqlite3.OperationalError(name)
    error.sqlite_errorname = f"SQLITE_{name}"
    error.sqlite_errorcode = getattr(sqlite3, error.sqlite_errorname)
    return error


@contextmanager
def idle_reader(file):
    """Keeps the file open in another process, so that the index of the WAL outlives the node."""
    command = [sys.executable, "-Sc", READER, file.as_uri()]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as reader:
        assert reader.stdout.readline()
        yield


def content(machine):
    found = defaultdict(bytes)
    for name, data in machine.content():
        found[name] += data
    return found


def without_stored_values(parts):
    """Yield these parts of a snapshot as release 0.18.0 writes and reads them."""
    for data in parts:
        part = msgspec.msgpack.decode(data)
        yield msgspec.msgpack.encode(part[: {"rows": 4, "end": 1}.get(part[0])])
