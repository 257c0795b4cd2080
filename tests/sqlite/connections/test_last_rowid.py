"""An INSERT of several rows has the rows and the last rowid that it has in `sqlite3`, or is refused."""

import sqlite3
from contextlib import closing

import pytest

from totora.sim import Cluster
from totora.sqlite import SqlDatabase
from totora.sqlite.guards.rowids import INSERTS_WITH_TRIGGER, LARGEST_ROWID

pytestmark = pytest.mark.slow

LAST = "last_insert_rowid()"
TABLES = {
    "plain": "CREATE TABLE Ärger (a, b)",
    "counted": "CREATE TABLE Ärger (id INTEGER PRIMARY KEY AUTOINCREMENT, a, b CHECK (date(b) IS NOT 1))",
    "without rowid": "CREATE TABLE Ärger (a, b PRIMARY KEY) WITHOUT ROWID",
    "with a trigger": "CREATE TABLE Ärger (a, b); CREATE TRIGGER r AFTER INSERT ON Ärger BEGIN SELECT 1; END",
    "virtual": "CREATE VIRTUAL TABLE Ärger USING fts4(a, b)",
}
CHANGING = [f"VALUES ({LAST}, 1), ({LAST}, 2)", f"SELECT {LAST}, n FROM source"]
"""In a table without triggers, SQLite gives the second row the rowid of the first."""
OTHERS = [
    f"VALUES ({LAST}, 1), (0, 2)",
    f"SELECT {LAST}, n FROM source WHERE n = 2",
    f"SELECT (SELECT {LAST}), n FROM source",
    "VALUES (1, 1), (2, 2), (json('{'), 3)",
    "SELECT iif(n = 2, json('{'), n), n FROM source",
    "VALUES (1, 1), (zeroblob(2000000000), 2)",
    "SELECT missing, n FROM source",
]
if sqlite3.sqlite_version_info >= (3, 35):
    OTHERS.append(f"VALUES ({LAST}, 1), ({LAST}, 2) RETURNING a")


@pytest.fixture
def database():
    with Cluster(3, machine=SqlDatabase) as cluster:
        yield cluster.start().settle().attach(SqlDatabase())


def outcome(db, table, rows):
    with closing(db):
        db.executescript(f"""
            DROP TABLE IF EXISTS Ärger; DROP TABLE IF EXISTS source; {TABLES[table]};
            CREATE TABLE source (n); INSERT INTO source (rowid, n) VALUES (6, 1), (7, 2);
        """)
        try:
            result = db.execute(f'INSERT INTO main."Ärger" (a, b) {rows}').fetchall()
        except sqlite3.Error as error:
            result = type(error)
        rowid = db.execute(f"SELECT {LAST}").fetchall()
        db.commit()
        return result, rowid, db.execute("SELECT a, b FROM Ärger").fetchall()


@pytest.mark.parametrize(("table", "level"), [*((each, "") for each in TABLES), ("plain", None)])
def test_insert_is_equal_or_refused(table, level, database):
    for rows in CHANGING + OTHERS:
        expected = outcome(sqlite3.connect(":memory:", isolation_level=level), table, rows)
        if rows in CHANGING and table in ("plain", "counted"):
            assert expected[2] == [(7, 1), (1, 2)]
            expected = sqlite3.NotSupportedError, [(7,)], []
        assert outcome(database.connect(isolation_level=level), table, rows) == expected, rows


@pytest.mark.parametrize("count", [0, INSERTS_WITH_TRIGGER + 1])
def test_trial_leaves_the_check_of_rowids_and_hides_its_function(count, database):
    with closing(database.connect()) as db:
        db.executescript(TABLES["plain"])
        db.executemany("INSERT INTO Ärger VALUES (1, 1)", [()] * count)
        db.execute(f"INSERT INTO Ärger SELECT {LAST}, 1")
        with pytest.raises(sqlite3.NotSupportedError, match="belongs to totora"):
            db.execute(f"INSERT INTO Ärger SELECT totora_{LAST}, 1")
        with pytest.raises(sqlite3.NotSupportedError, match="at random"):
            db.execute(f"INSERT INTO Ärger (rowid) VALUES (-1), ({LARGEST_ROWID})")
