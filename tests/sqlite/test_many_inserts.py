"""Remembered checks and omitted triggers save work, and change no outcome."""

from __future__ import annotations

import random
import sqlite3
from functools import partial
from pathlib import Path

import pytest

from tests.sqlite.machines import add, machine_with, run, run_all
from totora.sqlite import commands, rowids

LARGEST = rowids.LARGEST_ROWID

COLUMNS = {
    "plain": "(id INTEGER PRIMARY KEY, a)",
    "checked": "(id INTEGER PRIMARY KEY, a INT NOT NULL UNIQUE CHECK (a != 3)) STRICT",
    "counted": "(id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE ON CONFLICT FAIL)",
    "child": "(id INTEGER PRIMARY KEY, a REFERENCES plain ON DELETE CASCADE ON UPDATE CASCADE)",
    "tree": "(id INTEGER PRIMARY KEY, a REFERENCES tree)",
    "replacing": "(id INTEGER PRIMARY KEY ON CONFLICT REPLACE, a UNIQUE ON CONFLICT REPLACE, b AS (a) STORED)",
    "keyed": "(id INTEGER PRIMARY KEY, a) WITHOUT ROWID",
    "é": "(id INTEGER PRIMARY KEY, a)",
    "É": "(id INTEGER PRIMARY KEY, a)",
}
Tables = machine_with(";".join(f"CREATE TABLE {name} {columns}" for name, columns in COLUMNS.items()))

INSERTS = (
    "INSERT INTO {0} VALUES (:id, :a)",
    'insert into "{0}" (a) values (:a);',
    "INSERT INTO {0} DEFAULT VALUES",
    "INSERT INTO {0} VALUES (:id, (SELECT max(id) FROM {1}))",
    "INSERT OR IGNORE INTO {0} VALUES (:id, :a)",
    "INSERT OR FAIL INTO {0} VALUES (:id, :a)",
    "INSERT INTO {0} VALUES (:id, :a) ON CONFLICT (id) DO NOTHING",
)
OTHERS = (
    "INSERT INTO {0} VALUES (:id, NULL), (NULL, :a)",
    "INSERT INTO {0} VALUES (:id, NULL) UNION ALL VALUES (NULL, :a)",
    "INSERT INTO main.{0} SELECT :id, :a",
    "INSERT INTO {0} VALUES (:id, :a) RETURNING id",
    "INSERT INTO {0} VALUES (1, :a) ON CONFLICT DO UPDATE SET id = :id",
    "REPLACE INTO {0} VALUES (:id, :a)",
    "UPDATE {0} SET id = :id WHERE id = 1",
    "UPDATE {1} SET a = :a",
    "DELETE FROM {0} WHERE id > 2",
    "SELECT * FROM {0}",
    "SELECT * FROM words_data",
    "SAVEPOINT a",
    "ROLLBACK TO a",
    "RELEASE a",
)
DEFINITIONS = (
    f"CREATE TRIGGER passes AFTER UPDATE ON {{1}} BEGIN INSERT INTO {{0}} VALUES ({LARGEST}, NULL); END",
    "CREATE TRIGGER passes AFTER INSERT ON {0} BEGIN UPDATE {1} SET id = new.a WHERE id = 1; END",
    "CREATE TABLE mismatch (a REFERENCES {0} (missing))",
    "CREATE VIRTUAL TABLE words USING fts5(a)",
    "ALTER TABLE {0} RENAME id TO id",
    f"UPDATE sqlite_sequence SET seq = {LARGEST - 2}",
)


def random_statements(chance, tables):
    for _ in range(chance.randint(3, 20)):
        sql = chance.choice(chance.choices((INSERTS, OTHERS, DEFINITIONS), (70, 28, 2))[0])
        id = chance.choice([None] * 8 + [1, 2, 3, "text", LARGEST - 1, LARGEST, str(LARGEST)])
        a = chance.choice([None, None, 1, 2, 3, chance.randrange(999), "x" * 600])
        yield sql.format(*chance.choices(tables, k=2)), {"id": id, "a": a}


def outcomes_of(machine, seed):
    """All that the commands of a batch can see, also in those that fail. The batch is undone."""
    chance = random.Random(seed)
    tables = chance.sample(list(COLUMNS), 2)
    seen = []

    def command(statements, db):
        cursors = []
        for sql, parameters in statements:
            try:
                cursors.append(db.execute(sql, parameters))
                seen.append((sql, cursors[-1].rowcount, cursors[-1].lastrowid))
            except sqlite3.Error as error:
                seen.append((sql, repr(error)))
            seen.append(db.execute("SELECT last_insert_rowid(), max(seq) FROM sqlite_sequence").fetchone())
        cursors += [db.execute(f"SELECT * FROM {table}") for table in (*tables, "sqlite_sequence")]
        return [cursor.fetchall() for cursor in cursors]

    try:
        with machine.transaction():
            for index in range(1, 5):
                try:
                    seen.append(machine.apply(partial(command, random_statements(chance, tables)), index))
                except sqlite3.Error as error:
                    seen.append(repr(error))
            raise KeyboardInterrupt
    except KeyboardInterrupt:
        # A node stops after an undone batch. Here, the connection must learn of the former schema.
        run(machine, "DROP TABLE missing")
    return seen


@pytest.mark.parametrize("seeds", [range(15), pytest.param(range(15, 200), marks=pytest.mark.ci)], ids=str)
def test_random_commands_have_the_outcomes_of_full_checks(start, monkeypatch, seeds):
    monkeypatch.setattr("totora.sqlite.checked.ROW_BYTES_MAX", 1_000)
    monkeypatch.setattr(rowids, "INSERTS_WITH_TRIGGER", 1)
    fast = start(Tables, "fast")
    found = [outcomes_of(fast, seed) for seed in seeds]
    monkeypatch.setattr(commands.CommandConnection, "_is_plain", lambda *_: False)
    full = start(Tables, "full")
    for seed, outcomes in zip(seeds, found, strict=True):
        assert outcomes == outcomes_of(full, seed), seed


def test_failed_insert_does_not_delete_the_row_that_it_would_replace(start, monkeypatch):
    def command(db):
        db.executemany("INSERT INTO replacing VALUES (1, ?)", [["kept"]] * rowids.INSERTS_WITH_TRIGGER)
        with pytest.raises(sqlite3.DataError):
            db.execute("INSERT INTO replacing VALUES (1, ?)", ["x" * 600])
        return db.execute("SELECT a FROM replacing").fetchall()

    monkeypatch.setattr("totora.sqlite.checked.ROW_BYTES_MAX", 1_000)
    assert run_all(start(Tables), command) == [[("kept",)]]


@pytest.mark.parametrize("rows", [f"VALUES ({LARGEST}, 1), (0, 1)", f"SELECT {LARGEST}, 1"])
def test_largest_rowid_is_refused_after_many_inserts(start, rows):
    script = "INSERT INTO plain DEFAULT VALUES;" * rowids.INSERTS_WITH_TRIGGER + f"INSERT INTO plain {rows}"
    (outcome,) = run(start(Tables), lambda db: db.executescript(script))
    assert str(outcome) == rowids.REFUSAL_OF_ROWID


def test_inserts_into_a_table_with_a_similar_name_omit_no_trigger(start):
    script = "INSERT INTO É DEFAULT VALUES;" * rowids.INSERTS_WITH_TRIGGER + "INSERT INTO é DEFAULT VALUES"
    mismatch = "CREATE TABLE mismatch (a REFERENCES é (missing))"
    _, outcome = run(start(Tables), mismatch, lambda db: db.executescript(script))
    assert "foreign key mismatch" in str(outcome)


def test_statement_is_checked_once_for_each_schema(start, monkeypatch):
    machine = start()
    checked = []
    read = commands.statement_of
    monkeypatch.setattr(commands, "statement_of", lambda sql: checked.append(sql.split()[0]) or read(sql))
    run_all(machine, add(1), add(2), "CREATE TABLE more (a)", add(3), add(4))
    assert checked == ["INSERT", "CREATE", "INSERT"]


def written_bytes():
    return int(Path("/proc/thread-self/io").read_text().partition("wchar:")[2].split()[0])


@pytest.mark.skipif(not Path("/proc/thread-self/io").exists(), reason="needs the counters of Linux")
def test_many_inserts_write_no_journal_for_each_row(start):
    rows = 4_000

    def fill(db):
        db.execute("UPDATE plain SET a = NULL")  # The journal of the command moves from memory into a file.
        for n in range(rows):
            parent = db.execute("INSERT INTO plain (a) VALUES (?)", (n,)).lastrowid
            db.execute("INSERT INTO child (a) VALUES (?)", (parent,))

    machine = start(Tables)
    run_all(machine, *["INSERT INTO plain (a) VALUES (zeroblob(3000))"] * 30)
    before = written_bytes()
    run_all(machine, fill)
    assert written_bytes() - before < rows * 1_000
