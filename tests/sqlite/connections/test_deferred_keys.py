"""Deferred foreign keys work as in `sqlite3`, and no command leaves a violation for the COMMIT of a node."""

import sqlite3
from contextlib import closing, contextmanager

import pytest

from totora import command
from totora.sim import Cluster
from totora.sqlite import SqlDatabase

DEFERRED = "DEFERRABLE INITIALLY DEFERRED"
SCHEMA = f"""
    CREATE TABLE p (id INTEGER PRIMARY KEY AUTOINCREMENT, up REFERENCES p {DEFERRED});
    CREATE TABLE c (id INTEGER PRIMARY KEY, p REFERENCES p {DEFERRED});
    CREATE TABLE k (id PRIMARY KEY, c REFERENCES c ON DELETE CASCADE ON UPDATE SET NULL {DEFERRED}) WITHOUT ROWID;
    CREATE TABLE now (id INTEGER PRIMARY KEY, p REFERENCES p);
"""
TABLES = {"p": "up", "c": "p", "k": "c", "now": "p"}


class Family(SqlDatabase):
    @command
    def run(self, statements: list[str]) -> None:
        for each in statements:
            self.db.execute(each)


@contextmanager
def connected(size=1):
    with Cluster(size, machine=Family) as cluster:
        database = cluster.start().settle().attach(Family())
        with closing(database.connect(isolation_level=None)) as db:
            db.executescript(f"{SCHEMA} PRAGMA foreign_keys = ON")
            yield database, db


def rows_of(db):
    return [db.execute(f"SELECT * FROM {table} ORDER BY id").fetchall() for table in TABLES]


def test_method_must_leave_no_violation():
    with connected(3) as (database, db):
        database.run.wait(["INSERT INTO c VALUES (1, 1)", "INSERT INTO p VALUES (1, NULL)"])
        with pytest.raises(sqlite3.IntegrityError, match=r"^FOREIGN KEY constraint failed$"):
            database.run.wait(["INSERT INTO p VALUES (2, NULL)", "DELETE FROM p WHERE id = 1"])
        assert rows_of(db) == [[(1, None)], [(1, 1)], [], []]
