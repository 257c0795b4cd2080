"""Deferred foreign keys work as in `sqlite3`, and no command leaves a violation for the COMMIT of a node."""

import sqlite3
from collections import Counter
from contextlib import closing, contextmanager
from random import Random

import pytest

from tests.machinery.levels import by_level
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


def new_statement(rng):
    table, column = rng.choice([*TABLES.items(), ("p", "up")])
    a, b = rng.randrange(1, 5), rng.choice([1, 2, 3, 4, "NULL", "NULL"])
    return rng.choice(
        [
            *(f"INSERT {how} INTO {table} VALUES ({a}, {b})" for how in ("", "", "OR REPLACE", "OR IGNORE")),
            f"INSERT OR FAIL INTO {table} VALUES ({a}, {b}), (2, {a})",
            f"UPDATE {table} SET {column} = iif(id > {a}, json('{{' || id), {b})",
            f"UPDATE {table} SET {column} = {b} WHERE id <= {a}",
            f"UPDATE {table} SET id = {a} WHERE id = {b}",
            f"DELETE FROM {table} WHERE id = {a} RETURNING id",
            f"DELETE FROM {table} WHERE id >= {a}",
            rng.choice(["SAVEPOINT s", "SAVEPOINT s", "ROLLBACK TO s", "RELEASE s"]),
            rng.choice(
                [f"CREATE TABLE x (p REFERENCES p {DEFERRED})", f"INSERT INTO x VALUES ({a})", "DROP TABLE x"]
            ),
        ]
    )


def new_round(rng):
    """Each step is a method of the connection, with its arguments."""
    body = [new_statement(rng) for _ in range(rng.randrange(1, 6))]
    sets = [(rng.randrange(1, 7), rng.randrange(1, 7)) for _ in range(3)]
    texts = ["BEGIN", *body, "COMMIT", "COMMIT", new_statement(rng), "COMMIT"]
    steps = rng.choice(
        [
            *[[("execute", each) for each in texts]] * 4,
            [("execute", each) for each in ("SAVEPOINT s", *body, "RELEASE s", "RELEASE s")],
            [("execute", each) for each in body],
            [("executescript", ";".join(body))],
            [("executemany", "INSERT OR REPLACE INTO p VALUES (?, ?)", sets)],
        ]
    )
    return [*steps, ("rollback",)]


def outcome_of(db, method, *arguments):
    try:
        cursor = getattr(db, method)(*arguments)
        found = cursor and (cursor.fetchall(), method == "executemany" and cursor.rowcount)
    except sqlite3.Error as error:
        found = str(error), type(error)
    return found, db.in_transaction


@pytest.mark.parametrize("seed", range(by_level(quick=1, ci=4)))
def test_random_programs_have_the_outcomes_that_they_have_with_sqlite3(seed):
    rng, refused = Random(seed), Counter()
    with connected() as (_, ours), closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        plain.executescript(f"{SCHEMA} PRAGMA foreign_keys = ON")
        for _ in range(by_level(quick=40, ci=80)):
            for step in (steps := new_round(rng)):
                expected = outcome_of(plain, *step)
                assert outcome_of(ours, *step) == expected, (step, steps)
                refused[step[-1] == "COMMIT"] += "FOREIGN KEY" in str(expected)
            assert rows_of(ours) == rows_of(plain), steps
    assert refused[True] > 0
    assert refused[False] > 0


def test_method_must_leave_no_violation():
    with connected(3) as (database, db):
        database.run.wait(["INSERT INTO c VALUES (1, 1)", "INSERT INTO p VALUES (1, NULL)"])
        with pytest.raises(sqlite3.IntegrityError, match=r"^FOREIGN KEY constraint failed$"):
            database.run.wait(["INSERT INTO p VALUES (2, NULL)", "DELETE FROM p WHERE id = 1"])
        assert rows_of(db) == [[(1, None)], [(1, 1)], [], []]
