"""Random programs have the same outcomes with a connection as with `sqlite3`, after each step."""

import sqlite3
from contextlib import closing
from functools import partial
from itertools import chain, product
from random import Random

import pytest

from tests.machinery.marks import marked
from tests.machinery.sizes import sized
from tests.sqlite.connections.local.hosts import begin_request, running_host
from totora.sim import Cluster
from totora.sqlite import SqlDatabase

pytestmark = pytest.mark.slow

SCHEMA = """
    CREATE TABLE items (id INTEGER PRIMARY KEY, name marked UNIQUE, size CHECK (size IS NOT 3));
    CREATE TABLE parts (item REFERENCES items ON DELETE CASCADE, "Größe" marked(5) DEFAULT 1.5);
    CREATE VIEW named AS SELECT name AS label, size FROM items;
    CREATE VIEW latest AS SELECT last_insert_rowid();
    CREATE TABLE numbers (id INTEGER PRIMARY KEY AUTOINCREMENT, number CHECK (json(number) + 0 < 9));
"""
VALUES = [None, 1, 2, 3, 4, 2.5, "a", "b", "é\0", b"a", b"", True, bytearray(b"b")]
WRONG_VALUES = [2**63, 2**70, "\ud800", object()]
CHANGES = [
    "INSERT INTO items (name, size) VALUES (?, ?)",
    "/* first */ insert or ignore into items (name, size) values (?, ?)",
    "REPLACE INTO items (name, size) VALUES (?, ?)",
    "INSERT INTO parts (item) VALUES (?)",
    "UPDATE items SET size = ? WHERE name IS NOT ?",
    "UPDATE OR FAIL items SET name = ?",
    "DELETE FROM items WHERE id = ?",
    "WITH new (name) AS (VALUES (?)) INSERT INTO items (name) SELECT name FROM new",
    "INSERT INTO extra VALUES (?)",
]
OTHERS = [
    "INSERT INTO items (name) VALUES (?) RETURNING name, id + ?, *",
    "UPDATE OR IGNORE main.parts SET item = item RETURNING Größe",
    "DELETE FROM parts WHERE item = ? RETURNING *",
    "SELECT * FROM items ORDER BY id; -- all",
    "SELECT * FROM named ORDER BY 1, 2 LIMIT 3",
    'SELECT size AS "size [marked]", name AS "name [other]", name || ?, name FROM items ORDER BY id',
    "SELECT name FROM items UNION SELECT ? ORDER BY 1",
    'SELECT (SELECT name FROM items ORDER BY id), "Größe" FROM parts ORDER BY rowid',
    "SELECT last_insert_rowid()",
    "SELECT name FROM sqlite_master WHERE type = 'table' AND name != 'sqlite_sequence' ORDER BY 1",
    "SELECT wrong",
    "SELECT 1; SELECT 2",
    "CREATE TABLE extra (value)",
    "DROP TABLE extra",
    "PRAGMA foreign_keys",
    "PRAGMA foreign_keys = ON",
    "pragma Foreign_Keys('no')",
    "PRAGMA foreign_key_check",
    "PRAGMA main.table_info('parts')",
    "PRAGMA index_list(items)",
    "PRAGMA user_version",
    "PRAGMA user_version = 7",
    "PRAGMA user_version = '-2'",
    "PRAGMA busy_timeout = 7000",
    "PRAGMA synchronous = NORMAL",
    "SELECT * FROM latest",
]
CONTROLS = [
    "BEGIN",
    "begin immediate transaction",
    "COMMIT",
    "END;",
    "COMMIT now",
    "ROLLBACK",
    "SAVEPOINT a",
    "SAVEPOINT [A]",
    'SAVEPOINT "to"',
    "RELEASE a",
    "RELEASE SAVEPOINT 'to'",
    "ROLLBACK TO A",
    'ROLLBACK TRANSACTION TO SAVEPOINT "to"',
]
PLAN = "EXPLAIN QUERY PLAN SELECT * FROM numbers WHERE number = 1"
WIDER = "SELECT * FROM grown UNION SELECT 1, 2"
SEQUENCES = {
    "plan": [PLAN, "CREATE INDEX by_number ON numbers (number)", PLAN, "DROP INDEX by_number", PLAN],
    "columns": ["CREATE TABLE grown (a)", WIDER, "ALTER TABLE grown ADD b", WIDER, "DROP TABLE grown"],
    "failed first write": ["INSERT INTO numbers (number) VALUES (json('{'))", "DROP VIEW named", "ROLLBACK"],
    "wrong first write": ["DELETE FROM missing", "DELETE FROM numbers; SELECT 1", "DELETE FROM numbers --\0"],
    "rowid after a failure": [
        each
        for how, wrong in product(["FAIL", "ABORT"], [9, "3), ('{'", "json('{')"])
        for each in (
            f"INSERT OR {how} INTO numbers (number) VALUES (1), (2), ({wrong})",
            "SELECT last_insert_rowid()",
        )
    ],
    "rowid after a wrong key": [
        "PRAGMA foreign_keys = ON",
        "INSERT INTO parts (item) VALUES ('none')",
        "SELECT last_insert_rowid()",
        "INSERT INTO parts (item) VALUES (NULL), ('none')",
        "SELECT last_insert_rowid()",
    ],
    "rowid in a view": ["INSERT INTO numbers (number) VALUES (1)", "COMMIT", "SELECT * FROM latest"],
    "converters": [
        # With 0 in place of its parameter, this would fail.
        """WITH one AS (SELECT abs((? IS NOT 0) - 9223372036854775807 - 1) AS n LIMIT 1)
        SELECT name, one.n, other.n FROM items, one, one AS other ORDER BY id""",
        "SELECT seq FROM sqlite_sequence JOIN numbers ORDER BY 1",
    ],
}
"""Statements that show a difference only together. A program has each list outside and inside of a transaction."""
SETTINGS = {
    "isolation_level": [None, "", "immediate", "wrong", 1],
    "row_factory": [None, sqlite3.Row, lambda cursor, row: (cursor.description[0][0], *row)],
    "text_factory": [str, str, bytes, len],
}
SETTINGS["autocommit"] = [True, False, -1, -1, "wrong"]


class Array:
    """Like a row of NumPy, it is no `Sequence`, and is neither true nor false."""

    def __init__(self, values):
        self.values = values

    def __len__(self):
        return len(self.values)

    def __getitem__(self, position):
        return self.values[position]

    def __bool__(self):
        raise ValueError("the truth value of an array is ambiguous")


def new_program(random, length):
    parts = [[new_step(random)] for _ in range(length)]
    for statements, first in product(SEQUENCES.values(), ["COMMIT", "SAVEPOINT a"]):
        texts = [first, "REPLACE INTO items (name) VALUES ('z')", first, *statements]
        parts.append([(sql, partial(execute, sql, [1] * sql.count("?"))) for sql in texts])
        parts[-1].insert(0, ("default level", lambda db, cursor: setattr(db, "isolation_level", "")))
    random.shuffle(parts)
    return chain.from_iterable(parts)


def execute(sql, values, db, cursor):
    return cursor.execute(sql, values).fetchall()


def new_step(random):
    """A description, and a function of a connection and its cursor."""

    def parameters(sql):
        """A statement gets one mistake at most, because it does not matter which of two is reported."""
        values = [random.choice(VALUES) for _ in range(sql.count("?"))]
        if values and "extra" not in sql and random.random() < 0.06:
            values[-1:] = random.choice([[], *([each] for each in WRONG_VALUES)])
        return random.choice([list, tuple, Array])(values)

    def within_block(db, cursor):
        with db:
            cursor.execute(sql, values).fetchall()

    sql = random.choice(random.choice([CHANGES, CHANGES, OTHERS, OTHERS, CONTROLS]))
    values = parameters(sql)
    change = random.choice(CHANGES)
    sets = [parameters(change) for _ in range(random.choice([1, 2, 3]))]
    script = ";\n".join(random.choice(CONTROLS + CHANGES).replace("?", "2") for _ in range(3)) + "; -- end"
    name = random.choice(list(SETTINGS))
    setting = random.choice(SETTINGS[name])
    steps = [
        *[((sql, values), partial(execute, sql, values))] * 12,
        (("with", sql, values), within_block),
        (("many", change, sets), lambda db, cursor: cursor.executemany(change, iter(sets)).fetchall()),
        (script, lambda db, cursor: cursor.executescript(script) is cursor),
        ((name, setting), lambda db, cursor: setattr(cursor if name == "row_factory" else db, name, setting)),
        ("commit()", lambda db, cursor: db.commit()),
        ("rollback()", lambda db, cursor: db.rollback()),
    ]
    return random.choice(steps)


def outcome_of(step, db, cursor):
    try:
        rows = step(db, cursor)
    except Exception as error:
        # `sqlite3` hides the error of a parameter behind the last one of SQLite.
        error = error.__context__ if isinstance(error.__context__, OverflowError | UnicodeError) else error
        # SQLite has another code for wrong SQL if another connection has changed the schema, as the writer of a node does.
        code = getattr(error, "sqlite_errorname", "").replace("SCHEMA", "ERROR")
        return type(error), code and str(error), code, db.in_transaction
    if isinstance(rows, list):
        rows = [dict(row) if isinstance(row, sqlite3.Row) else row for row in rows], cursor.description
        return repr(rows), cursor.rowcount, cursor.lastrowid, db.in_transaction
    return rows, db.in_transaction, db.isolation_level


def content(db):
    with closing(db):
        return [db.execute(f"SELECT rowid, * FROM {table}").fetchall() for table in ("items", "parts")]


def compare(database, read, seed, detect_types, tmp_path, monkeypatch):
    monkeypatch.setitem(sqlite3.converters, "MARKED", lambda value: ("marked", value))
    random = Random(f"{seed} {detect_types}")
    file = tmp_path / "plain.db"
    with (
        closing(sqlite3.connect(file, detect_types=detect_types, cached_statements=0)) as plain,
        closing(database.connect(detect_types=detect_types, read=read)) as ours,
    ):
        begin_request(ours, uses_snapshots=True)
        cursors = [each.executescript(SCHEMA) for each in (plain, ours)]
        done = []
        for text, step in new_program(random, sized(small=100, large=200)):
            done.append(text)
            expected = outcome_of(step, plain, cursors[0])
            assert outcome_of(step, ours, cursors[1]) == expected, done[-6:]
        cursors[0].close()
    assert content(database.connect()) == content(sqlite3.connect(file))


@pytest.mark.parametrize("detect_types", range(4))
@pytest.mark.parametrize("seed", marked(range(5), release_from=1))
def test_program_has_the_outcomes_that_it_has_with_sqlite3(seed, detect_types, tmp_path, monkeypatch):
    with Cluster(1, machine=SqlDatabase) as cluster:
        compare(
            cluster.start().settle().attach(SqlDatabase()), None, seed, detect_types, tmp_path, monkeypatch
        )


@pytest.mark.parametrize("detect_types", range(4))
@pytest.mark.parametrize("seed", marked(range(5), release_from=1))
def test_program_has_these_outcomes_with_local_reads(seed, detect_types, tmp_path, monkeypatch):
    with running_host(tmp_path) as host:
        compare(host.database, "local", seed, detect_types, tmp_path, monkeypatch)
        assert any(text.startswith("SELECT") for text in host.local)
