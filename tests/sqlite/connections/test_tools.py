"""What tools on `sqlite3` rely on: two PRAGMAs of a connection, `total_changes`, and a schema without totora's tables."""

import random
import sqlite3
from contextlib import closing

import pytest

from tests.machinery.marks import marked
from totora import Unavailable
from totora.raft.wire.recorded import Step
from totora.sim import Cluster
from totora.sqlite import SqlDatabase
from totora.sqlite.connections.client import transaction
from totora.sqlite.db.python_functions import NO_FUNCTIONS
from totora.sqlite.methods.repeating import FLAGS, RepeatingConnection
from totora.state.stored.failures import UnrepeatableRecord

pytestmark = pytest.mark.slow

SCHEMA = """
    CREATE TABLE steps (rest NOT NULL);
    CREATE TRIGGER again AFTER INSERT ON steps WHEN new.rest BEGIN INSERT INTO steps VALUES (new.rest - 1); END;
    CREATE TABLE shelves (id INTEGER PRIMARY KEY);
    CREATE TABLE books (shelf REFERENCES shelves ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED);
    CREATE TRIGGER gone AFTER DELETE ON shelves BEGIN INSERT INTO steps VALUES (sign(0)); END;
    CREATE TABLE one (a);
    CREATE VIEW shown AS SELECT a FROM one;
"""
RECURSE = "INSERT INTO steps VALUES (3)"
STATEMENTS = [
    *(f"PRAGMA {name}{value}" for name in FLAGS for value in ("", " = ON", "(1)", " = 0")),
    *("BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT a", "ROLLBACK TO a", "PRAGMA user_version = 3"),
    *(RECURSE, f"{RECURSE} RETURNING rest", f"{RECURSE}; SELECT 1; {RECURSE}"),
    "INSERT INTO steps VALUES (-1)",
    "INSERT INTO missing VALUES (1)",
    "INSERT OR FAIL INTO shelves VALUES (2), (2)",
    "REPLACE INTO shelves VALUES (1)",
    "INSERT INTO books VALUES (1)",
    "INSERT INTO books VALUES (?)",
    "WITH chosen AS (SELECT 1) DELETE FROM shelves WHERE id IN chosen",
    "ALTER TABLE one RENAME TO two",
    "ALTER TABLE two RENAME TO one",
]
CONTENTS = "SELECT count(*), (SELECT sql FROM sqlite_master WHERE name = 'shown') FROM steps"


@pytest.fixture
def cluster(request):
    with Cluster(getattr(request, "param", 1), machine=SqlDatabase) as cluster:
        yield cluster.start().settle()


@pytest.fixture
def database(cluster):
    database = cluster.attach(SqlDatabase())
    database.connect().executescript(SCHEMA)
    return database


def outcome(db, sql):
    try:
        if "?" in sql:
            return db.executemany(sql, [[1], [2]]).rowcount
        return (db.executescript if ";" in sql else db.execute)(sql).fetchall()
    except sqlite3.Error as error:
        return type(error), str(error)


@pytest.mark.parametrize("cluster", [3], indirect=True)
@pytest.mark.parametrize("seed", marked(range(6), release_from=2))
def test_pragmas_and_counts_belong_to_one_connection_as_on_a_file(seed, database, tmp_path):
    """The simulated cluster also checks that its replicas stay equal."""
    choose = random.Random(seed).choice
    pairs = [
        (database.connect(isolation_level=None), sqlite3.connect(tmp_path / "plain.db", isolation_level=None))
        for _ in range(2)
    ]
    ours, plain = pairs[0]
    with closing(plain), closing(pairs[1][1]):
        plain.executescript(SCHEMA)
        for db in ours, plain:  # The writes of this connection can be single commands.
            db.execute("PRAGMA foreign_keys = ON")
        for _ in range(200):
            if not plain.in_transaction:
                ours, plain = choose(pairs)
            sql = choose(STATEMENTS)
            found = [
                (outcome(db, CONTENTS), outcome(db, sql), db.total_changes, outcome(db, CONTENTS))
                for db in (ours, plain)
            ]
            assert found[0] == found[1], sql
        ours.close()


def test_repeated_transaction_keeps_its_pragmas_and_counts_once(database, monkeypatch):
    attempts, real = [], transaction.Attempt
    monkeypatch.setattr(transaction, "Attempt", lambda *values: attempts.append(1) or real(*values))
    with database.connect() as db:
        for sql in RECURSE, "PRAGMA recursive_triggers = ON", RECURSE, "PRAGMA recursive_triggers = OFF":
            db.execute(sql)
        database.connect().execute("BEGIN IMMEDIATE").execute("ROLLBACK")  # The idle transaction gives way.
    assert len(attempts) == 3
    assert db.total_changes == db.execute(CONTENTS).fetchone()[0] == 2 + 4


def test_pragmas_and_the_count_do_not_wait_for_the_write_lock(database):
    with database.connect() as writer:
        writer.execute(RECURSE)
        db = database.connect(timeout=0)
        for name in FLAGS:
            assert db.execute(f"PRAGMA {name} = ON").execute(f"PRAGMA {name}").fetchall() == [(1,)]
        assert db.total_changes == db.execute(CONTENTS).fetchone()[0] == 0


def test_count_can_be_read_without_a_leader(cluster, database):
    for host in cluster.world.hosts.values():
        host.kill()
    with pytest.raises(Unavailable, match="no node runs"):
        database.connect().execute("BEGIN IMMEDIATE").execute("SELECT 1")
    assert database.connect().total_changes == 0


@pytest.mark.parametrize("name", FLAGS)
def test_record_that_cannot_be_repeated_leaves_no_pragma_on(name, tmp_path, request):
    connection = RepeatingConnection(
        sqlite3.connect(":memory:", isolation_level=None), tmp_path, NO_FUNCTIONS
    )
    request.addfinalizer(connection.close)
    steps = [Step(sql, [], 0, -1, 0, b"") for sql in (f"PRAGMA {name} = 1", "DROP TABLE missing")]
    with pytest.raises(UnrepeatableRecord):
        connection.repeat(steps, sqlite3.sqlite_version)
    assert connection.inspect(lambda db: db.execute(f"PRAGMA {name}").fetchall()) == [(0,)]


def test_function_of_some_builds_can_be_registered_but_not_used(database):
    with database.connect() as db:
        db.create_function("power", 2, pow)
        db.create_function("sign", 1, abs)
        db.execute(replace := "REPLACE INTO shelves VALUES (1)")
        db.execute("PRAGMA recursive_triggers = ON")  # Now REPLACE fires the trigger that calls sign().
        for sql in "SELECT power(2, 3)", replace:
            with pytest.raises(sqlite3.NotSupportedError, match="this connection has registered"):
                db.execute(sql)


def test_schema_lists_only_the_tables_of_the_user(database):
    def listed(db, sql):
        cursor = db.execute(sql)
        rows = [[each for each in row if "count" in sql or isinstance(each, str)] for row in cursor]
        return cursor.description, rows  # Rowids and page numbers differ from those of a file.

    db = database.connect()
    db.execute("PRAGMA user_version = 2")
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(SCHEMA)
        for sql in (
            'SELECT name FROM "main".sqlite_master ORDER BY name',
            "SELECT main.sqlite_master.name FROM[MAIN] /* here */ . `sqlite_master`",
            "SELECT rowid, name FROM sqlite_schema ORDER BY _rowid_ DESC",
            "SELECT * FROM main.sqlite_master ORDER BY rowid",
            "SELECT m.* FROM sqlite_master m ORDER BY rowid",
            "SELECT * FROM main.sqlite_master AS m WHERE m.name > 0 ORDER BY m.rowid",
            "SELECT count(*) FROM sqlite_master WHERE rowid * 2",
            "SELECT m.name, 'main.sqlite_master', '*' FROM main.sqlite_master m ORDER BY m.rowid",
            "SELECT * FROM (SELECT 'a'), sqlite_master m WHERE m.rowid AND name = 'one'",
        ):
            assert listed(db, sql) == listed(plain, sql), sql
    db.execute("CREATE TABLE counted (id INTEGER PRIMARY KEY AutoIncrement)")
    assert ("sqlite_sequence",) in db.execute("SELECT name FROM sqlite_master")


def test_column_oid_of_the_user_keeps_its_meaning_beside_the_schema(database):
    db = database.connect()
    db.execute("CREATE TABLE orders AS SELECT 700 AS oid")
    for sql in (
        "SELECT oid FROM orders JOIN sqlite_master ON name = 'orders'",
        "SELECT oid FROM orders WHERE EXISTS (SELECT 1 FROM sqlite_master WHERE oid = 700)",
        "SELECT 700 FROM main.sqlite_master ORDER BY oid LIMIT 1",
    ):
        assert db.execute(sql).fetchall() == [(700,)], sql
