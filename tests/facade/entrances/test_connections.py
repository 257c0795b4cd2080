"""Through every entrance, a connection stores and returns the values of SQL as `sqlite3` does."""

import asyncio
import sqlite3
from contextlib import ExitStack, closing
from copy import deepcopy
from functools import partial

import pytest

from tests.facade.entrances.entrances import CLUSTERS
from tests.machinery.connections import in_async_transaction, in_transaction
from totora.sqlite import SqlDatabase
from totora.sqlite.connections.leader.single_writes import SingleWrites

pytestmark = pytest.mark.slow

VALUES = [
    [None, True, -(2**63), 2**63 - 1, -0.0, 0.1, float("inf"), float("nan")],
    ["", "1", "é\0😀", b"", b"\xff", bytearray(b"a"), "x" * 10_000],
    [2**63],
    ["\ud800"],
    [["a list"]],
]


def write(values, connection):
    connection.execute("CREATE TABLE IF NOT EXISTS stored (value)")
    connection.execute("DELETE FROM stored")
    connection.executemany("INSERT INTO stored VALUES (?)", [[each] for each in values])
    connection.commit()
    return connection.execute("SELECT value, typeof(value) FROM stored ORDER BY rowid").fetchall()


def write_singly(values, connection):
    """Each statement is one command. The first only tells this process the term."""
    connection.isolation_level = None
    connection.execute("PRAGMA foreign_keys = ON")
    connection.execute("DELETE FROM stored")
    rows = ", ".join(["(?)"] * len(values))
    connection.execute(f"INSERT INTO stored VALUES {rows}", values)
    return connection.execute("SELECT value, typeof(value) FROM stored ORDER BY rowid").fetchall()


def write_in_both_ways(values, connection):
    return [outcome_of(each, values, connection) for each in (write, write_singly)]


def read(values, connection):
    return connection.execute(f"SELECT {', '.join('?' * len(values))}", values).fetchall()


def outcome_of(use, values, connection):
    try:
        return repr(use(values, connection))
    except (sqlite3.Error, OverflowError, UnicodeError) as error:
        connection.rollback()
        return type(error)


class Use:
    """What the entrances need of a method."""

    def __init__(self, database, use):
        self._database, self._use = database, use

    def __call__(self, values):
        return asyncio.ensure_future(
            in_async_transaction(self._database, partial(outcome_of, self._use, values))
        )

    def wait(self, values):
        return in_transaction(self._database, partial(outcome_of, self._use, values))


class Echo(SqlDatabase):
    write = property(lambda self: Use(self, write_in_both_ways))
    read = property(lambda self: Use(self, read))


@pytest.mark.parametrize(
    ("cluster", "transport"),
    [
        ("simulated", "tcp"),
        ("simulated", "udp"),
        *(("real", transport) for transport in ("tcp", "udp", "own")),
    ],
)
def test_value_is_kept_or_refused_as_in_sqlite3(cluster, transport, tmp_path, monkeypatch):
    def count(self, *arguments, original=SingleWrites._try):
        commands.append(self)
        return original(self, *arguments)

    commands = []
    monkeypatch.setattr(SingleWrites, "_try", count)
    with ExitStack() as stack:
        for entrance in CLUSTERS[cluster](stack, None, Echo, transport, tmp_path):
            commands.clear()
            for values in VALUES:
                for method, use in ("apply", write_in_both_ways), ("query", read):
                    with closing(sqlite3.connect(":memory:")) as plain:
                        expected = outcome_of(use, values, plain)
                    found = entrance.call(method, deepcopy(values), lambda: None)
                    assert found == expected, f"{entrance.name}, {method}({values!r:.60})"
            assert commands or transport == "udp", entrance.name
