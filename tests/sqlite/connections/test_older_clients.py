"""A client converts the rows of statements that only the nodes' SQLite can compile."""

import sqlite3
from contextlib import closing

import pytest

from totora.sqlite.connections.client.conversion import converted
from totora.sqlite.connections.client.direct_conversion import converted_directly
from totora.sqlite.connections.statements import Answer
from totora.sqlite.db.python_functions import NO_FUNCTIONS

SCHEMA = """
    CREATE TABLE people (
        id INTEGER PRIMARY KEY AUTOINCREMENT, /* , */ "born, on" day NOT NULL DEFAULT (upper('x')),
        [check] money(10, 2) CHECK ([check] > -1.5), name day GENERATED ALWAYS AS (upper("born, on")) STORED, plain,
        CONSTRAINT once UNIQUE (id, plain), CHECK (upper(plain) != x'00')
    );
    CREATE TABLE visits(person REFERENCES people, at day, PRIMARY KEY (person, at)) WITHOUT ROWID;
    CREATE VIEW shown (a, b, c) AS SELECT DISTINCT at, upper(at), (person) FROM visits WHERE upper(at) != '';
    CREATE VIRTUAL TABLE words USING fts5(text);
    INSERT INTO people VALUES (1, 'monday', 3, 'a'); INSERT INTO visits VALUES (1, 'friday');
    INSERT INTO words VALUES ('pear');
"""
STATEMENTS = [
    "INSERT INTO people ([check]) VALUES (4) RETURNING *",
    "INSERT INTO people ([check]) VALUES (4) RETURNING id, upper(name), people.name n, (name), +name, 1.5",
    "UPDATE people SET plain = upper(plain) RETURNING [check] AS a, name IS NULL, CAST(name AS day), name COLLATE nocase",
    "DELETE FROM visits RETURNING at, (SELECT name FROM people WHERE upper(plain) = 'A') x, (SELECT upper(at))",
    "WITH c (d) AS (SELECT at FROM visits ORDER BY upper(at)) UPDATE people SET plain = 1 RETURNING (SELECT d FROM c)",
    "SELECT p.*, v.at FROM people AS p LEFT JOIN visits v ON upper(v.at) >= '' AND 1.5, words('pear') LIMIT 1",
    "SELECT * FROM shown JOIN (people JOIN visits ON upper(at) != '')",
    "SELECT ALL max(upper(at)) FILTER (WHERE 1) OVER w AS m, at FROM visits WINDOW w AS (ORDER BY upper(at))",
    "SELECT b, a FROM (SELECT upper(at) AS a, at AS b FROM visits GROUP BY upper(at) HAVING 1)",
    "WITH RECURSIVE up(n) AS (VALUES (1.5) UNION SELECT upper(n) FROM up WHERE 0) SELECT n, at FROM up, visits",
    "SELECT value, at FROM visits, json_each('[1]') WHERE upper(at) != '' UNION ALL SELECT 1, 2",
]
if sqlite3.sqlite_version_info >= (3, 39):
    STATEMENTS += [
        "WITH v AS NOT MATERIALIZED (SELECT * FROM visits) SELECT at, name FROM v FULL OUTER JOIN people ON upper(at)",
        "SELECT upper(at) IS NOT DISTINCT FROM 1, at, '[1]' ->> 0 FROM visits",
    ]


@pytest.fixture
def node(monkeypatch):
    for name in "DAY", "MONEY":
        monkeypatch.setitem(sqlite3.converters, name, lambda data, name=name: (name, data))
    with closing(sqlite3.connect(":memory:", detect_types=sqlite3.PARSE_DECLTYPES)) as db:
        db.executescript(SCHEMA)
        yield db


def from_the_future(sql):
    """Replace a function by syntax that no SQLite has yet, and a source of rows by an unknown one."""
    return sql.replace("upper(", "future(USING ~> ").replace("json_tree", "future_tree")


def at_client(node, sql, convert=converted):
    """Execute a statement at the node, and convert its rows at a client that cannot compile `upper`."""
    with closing(sqlite3.connect(":memory:")) as plain:
        node.backup(plain)
        cursor = plain.execute(sql)
        answer = Answer(tuple(each[0] for each in cursor.description), cursor.fetchall())
    definitions = node.execute(
        "SELECT sql FROM sqlite_master WHERE name IN ('people', 'visits', 'shown', 'words')"
    )
    answer.definitions = [from_the_future(each) for (each,) in definitions]
    return list(convert(from_the_future(sql), answer, sqlite3.PARSE_DECLTYPES, str, NO_FUNCTIONS))


@pytest.mark.parametrize("convert", [converted, converted_directly])
@pytest.mark.parametrize("sql", STATEMENTS)
def test_rows_are_converted_as_by_the_sqlite_of_the_node(node, sql, convert):
    assert at_client(node, sql, convert) == node.execute(sql).fetchall() != []


def test_write_raises_no_error_for_a_subquery_that_the_client_cannot_compile(node):
    sql = "DELETE FROM visits RETURNING at, (SELECT atom FROM json_tree('7'))"
    assert at_client(node, sql) == [(("DAY", b"friday"), 7)]


def test_read_whose_types_stay_unknown_names_the_sqlite_of_the_client(node):
    with pytest.raises(sqlite3.OperationalError, match="this client's SQLite"):
        at_client(node, "SELECT at FROM visits, json_tree('7')")
