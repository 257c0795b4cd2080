"""A connection may register functions and change LIKE. A statement then acts as in `sqlite3`, or is refused if it needs them."""

import re
import sqlite3
from contextlib import closing

import pytest

from totora.sim import Cluster
from totora.sqlite import SqlDatabase
from totora.sqlite.connections import statements
from totora.sqlite.connections.client import functions

pytestmark = pytest.mark.slow

SCHEMA = """
    CREATE TABLE names (name TEXT COLLATE NOCASE PRIMARY KEY, "like");
    INSERT INTO names (name) VALUES ('Ann');
    CREATE VIEW found AS SELECT name FROM names WHERE {};
    CREATE TABLE checked (name CHECK ({}), other);
    CREATE TABLE partly (name);
    CREATE INDEX of_some ON partly (name) WHERE {};
    CREATE TABLE computed (name);
    CREATE INDEX by_result ON computed (({}));
    CREATE TABLE generated (name, result AS ({}));
    CREATE TABLE parents (id INTEGER PRIMARY KEY);
    CREATE TABLE watched (name REFERENCES parents ON DELETE CASCADE);
    CREATE TRIGGER watch AFTER DELETE ON watched BEGIN DELETE FROM names WHERE {}; END;
    PRAGMA foreign_keys = ON;
"""
USES = [
    "SELECT name FROM names WHERE {}",
    "SELECT name FROM names WHERE {} /* unclosed",
    "SELECT * FROM found",
    "EXPLAIN QUERY PLAN SELECT * FROM found",
    "SELECT result FROM generated",
    "INSERT INTO checked (name) VALUES ('Ann')",
    "INSERT INTO partly VALUES ('Ann')",
    "INSERT INTO computed VALUES ('Ann')",
    "DELETE FROM watched",
    "DELETE FROM parents",
    "REINDEX of_some",
    "CREATE TABLE copied AS SELECT * FROM found",
    "CREATE INDEX later ON names (name) WHERE {}",
    "ALTER TABLE names ADD result AS ({}) NOT NULL",
]
OTHERS = [
    "SELECT name, \"like\", 'like', 'hex(' FROM names -- like",
    "SELECT name FROM names WHERE name GLOB 'a*'",
    "SELECT * FROM checked, partly, computed, watched",
    "SELECT name FROM generated",
    "UPDATE checked SET other = x'ff'",
    "INSERT INTO watched VALUES (NULL) ; -- end",
    "CREATE TABLE IF NOT EXISTS hex (name)",
    "INSERT INTO hex (name) VALUES (1)",
    "ALTER TABLE hex RENAME TO renamed",
    "DROP TABLE renamed",
    "PRAGMA table_info(names)",
    "SELECT missing",
    "SELECT missing()",
    "SELECT 1 -- \0",
    f"SELECT 1 {statements.WITHOUT}",
]


@pytest.fixture
def database():
    with Cluster(1, machine=SqlDatabase) as cluster:
        yield cluster.start().settle().attach(SqlDatabase())


@pytest.fixture
def db(database):
    with closing(database.connect()) as db:
        yield db


def outcome(db, sql):
    try:
        return db.execute(sql).fetchall()
    except sqlite3.Error as error:
        return type(error), str(error)


def change_like(db):
    db.execute("PRAGMA case_sensitive_like = true")


def register_what_only_the_nodes_have(db):
    db.create_function("Hex", 1, str, deterministic=True)


@pytest.mark.parametrize(
    ("prepare", "condition", "reason"),
    [
        (change_like, "name LIKE 'a%'", "case_sensitive_like"),
        (register_what_only_the_nodes_have, "hex(name) > ''", "function Hex"),
    ],
)
def test_exactly_the_statements_that_need_it_are_refused(
    prepare, condition, reason, database, db, monkeypatch
):
    # Here hex() is one of the functions that only later versions of SQLite have.
    monkeypatch.setattr(functions, "_OF_OTHER_BUILDS", re.compile("hex"))
    monkeypatch.setattr(functions, "_functions_of_sqlite", frozenset)
    with closing(sqlite3.connect(":memory:")) as plain:
        for each in db, plain:
            each.executescript(SCHEMA.replace("{}", condition))
        prepare(db)
        for first in "SELECT 1", "BEGIN":
            for sql in USES:
                db.execute(first)
                with pytest.raises(sqlite3.NotSupportedError, match=reason):
                    db.execute(sql.format(condition))
                db.rollback()
            for sql in first, *OTHERS:
                assert outcome(db, sql) == outcome(plain, sql), sql
            db.commit()
            plain.commit()
    with pytest.raises(sqlite3.NotSupportedError, match=reason):
        db.executemany("INSERT INTO partly VALUES (?)", ["a", "b"])
    with pytest.raises(sqlite3.NotSupportedError, match=reason):
        db.executescript("INSERT INTO parents VALUES (1); INSERT INTO partly VALUES ('a')")
    other = database.connect()
    assert outcome(other, "SELECT * FROM found, parents") == [("Ann", 1)]
    assert outcome(other, "SELECT * FROM partly") == []


def test_like_is_refused_until_the_pragma_is_off(db):
    for value, is_on in ("= 1", True), ("", True), ("= off", False), ("", False), ("('yes')", True):
        assert db.execute(f"PRAGMA case_sensitive_like {value}").fetchall() == []
        assert (outcome(db, "SELECT like('a', 'A')") != [(1,)]) == is_on


def test_registered_code_fails_only_where_it_is_used(db):
    db.execute("CREATE TABLE longest (text DEFAULT (reversed('a')))")
    db.create_function("Reversed", narg=1, func=str, deterministic=True)
    db.create_function("regexp", 2, max)
    db.create_function("rank", 1, len)  # That of SQLite has no arguments.
    db.create_aggregate("longest", 1, object)
    db.create_window_function("running", 1, object)
    db.create_collation("by length", max)
    db.execute("CREATE VIEW turned AS SELECT reversed(text) FROM longest")
    db.execute("INSERT INTO longest (text) VALUES ('a')")
    for name, sql in [
        ("function Reversed", "SELECT REVERSED(1)"),
        ("function Reversed", "SELECT * FROM turned"),
        ("function Reversed", "INSERT INTO longest DEFAULT VALUES"),
        ("function regexp", "SELECT 'a' REGEXP 'a'"),
        ("function rank", "SELECT rank(1)"),
        ("function longest", "SELECT longest(text) FROM longest"),
        ("function running", "SELECT running(text) OVER () FROM longest"),
        ("collation by length", 'SELECT * FROM longest ORDER BY text COLLATE "BY LENGTH"'),
        ("collation by length", "CREATE TABLE other (text COLLATE [by length])"),
    ]:
        with pytest.raises(sqlite3.NotSupportedError, match=f"{name}, which this connection has registered"):
            db.execute(sql)
    assert outcome(db, "SELECT * FROM longest") == [("a",)]


def test_function_or_collation_of_sqlite_cannot_be_replaced(db):
    for name, arguments in ("UPPER", 1), ("upper", -1), ("like", 2), ("max", 5), ("date", 1):
        with pytest.raises(sqlite3.NotSupportedError, match="do not replace"):
            db.create_function(name, arguments, str)
    with pytest.raises(sqlite3.NotSupportedError, match="do not replace"):
        db.create_collation("NoCase", max)
    assert outcome(db, "SELECT upper('a')") == [("A",)]
