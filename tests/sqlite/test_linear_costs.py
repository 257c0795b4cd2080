"""Four times the input needs at most about four times the work. Work is counted, so the speed of the host does not matter."""

import sqlite3
from contextlib import closing, suppress
from random import Random

import pytest

from tests.sqlite.calls import calls_of
from tests.sqlite.existing import execute, restore
from tests.sqlite.groups import run_group
from totora import SqliteMachine, command
from totora.raft.wire.recorded import Stamp
from totora.rules import RULES
from totora.sqlite.guards.definitions import definitions_of, last_kept_by
from totora.sqlite.methods.data import RecordedData
from totora.sqlite.schema.own_tables import OwnTables, Position
from totora.sqlite.schema.sql_text import statement_of, statements_of, tokens_of
from totora.state.stored.data import Commands, Run

TABLE = """
    DROP TABLE IF EXISTS t{0};
    CREATE TABLE t{0} (id INTEGER PRIMARY KEY AUTOINCREMENT, name UNIQUE, day CHECK (day = date(day)));
    CREATE INDEX i{0} ON t{0} (day); CREATE VIEW v{0} AS SELECT * FROM t{0};
    CREATE TRIGGER r{0} AFTER INSERT ON t{0} BEGIN SELECT 1; END;
"""


def tables(count):
    return "".join(map(TABLE.format, range(count)))


class Loader(SqliteMachine):
    tables = "CREATE TABLE rows (id INTEGER PRIMARY KEY, value)"
    statements = ()

    @command
    def run(self, _: int) -> None:
        for statement in self.statements:
            with suppress(sqlite3.OperationalError, sqlite3.IntegrityError):
                self.db.execute(statement)


def restoring(folder, count):
    result = restore(execute(folder / "file.db", tables(count)), None, "--write")
    assert result.exit_code == 0, result.output


def migrating(folder, count):
    with closing(RecordedData(type("Loader", (Loader,), {"migrations": {2: tables(count)}})())) as node:
        node.open(folder)
        node.repeat_migrations(2, RULES, Stamp(1, b"seed", sqlite3.sqlite_version))


def replicated(folder, statements):
    """A leader executes these, and a follower repeats its record. Returns the content of both."""
    kind = type("Loader", (Loader,), {"statements": statements})
    with closing(RecordedData(kind())) as leader, closing(RecordedData(kind())) as follower:
        for name, node in ("leader", leader), ("follower", follower):
            (folder / name).mkdir()
            node.open(folder / name)
        entries = run_group(leader, [0], kind)
        for node in leader, follower:
            node.execute(Run([Commands(1, entries)], RULES))
        content = dict(leader.content())
        assert content == dict(follower.content())
    return content


def defining(folder, count):
    assert f"t{count - 1}" in str(replicated(folder, list(statements_of(tables(count)))))


def failing(*statements):
    def work(folder, count):
        assert "rows" in replicated(folder, ["INSERT INTO rows (value) VALUES (1)", *statements] * 4 * count)

    return work


WORK = {
    "restore": restoring,
    "migration": migrating,
    "definitions": defining,
    "wrong value": failing("INSERT INTO rows (value) VALUES (json('{'))"),
    "wrong rowid": failing("INSERT INTO rows VALUES (NULL, 1), ('a', 2)"),
    "wrong table": failing("DELETE FROM missing"),
    "wrong savepoint": failing("RELEASE missing"),
    "nested": failing("SAVEPOINT s", "DELETE FROM missing", "ROLLBACK TO s", "RELEASE s"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", WORK)
def test_calls_grow_linearly(name, tmp_path_factory):
    _, few, some, many = (calls_of(WORK[name], tmp_path_factory.mktemp("n"), n) for n in (1, 2, 8, 32))
    assert many - some < 4.4 * (some - few)


def test_inspection_of_a_new_index_does_not_read_earlier_tables():
    def steps_after(count):
        with closing(sqlite3.connect(":memory:")) as db:
            db.executescript(tables(count))
            index = f"CREATE INDEX last ON T{count - 1} (name)"
            after, steps = last_kept_by(db, statement_of(index)), []
            db.execute(index)
            db.set_progress_handler(lambda: steps.append(1), 1)
            found = definitions_of(db, after)
            db.set_progress_handler(None, 1)
            assert found == {f"t{count - 1}": definitions_of(db)[f"t{count - 1}"]}
            return len(steps)

    assert steps_after(40) == steps_after(10)


def test_setting_the_last_rowid_does_not_read_the_schema_after_a_change_of_triggers():
    def steps_after(count):
        with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
            own, steps = OwnTables(db), []
            own.create(Position(), owner=None)
            db.executescript(f"{tables(count)} BEGIN; DROP TRIGGER r0")
            before = list(db.iterdump())
            db.set_progress_handler(lambda: steps.append(1), 1)
            for rowid in (7, 0, -(1 << 63), (1 << 63) - 1, 7):
                own.set_last_rowid(rowid)
                assert db.execute("SELECT last_insert_rowid()").fetchall() == [(rowid,)]
            db.set_progress_handler(None, 1)
            assert list(db.iterdump()) == before
            return len(steps)

    assert steps_after(40) == steps_after(10)


@pytest.mark.parametrize(
    "beginning", ["SELECT '", 'SELECT "', "SELECT `", "SELECT [", "CREATE TRIGGER t BEGIN "]
)
def test_unclosed_statement_is_read_once(beginning, monkeypatch):
    asked, complete = [], sqlite3.complete_statement
    monkeypatch.setattr(sqlite3, "complete_statement", lambda text: asked.append(text) or complete(text))
    script = beginning + "INSERT INTO t VALUES (1);\n" * 100
    assert list(statements_of(script)) == [script]
    assert sum(map(len, asked)) <= len(script)
    assert len(list(tokens_of("[" * 100))) == 1, "each would search for its end"


@pytest.mark.slow
def test_script_is_split_where_sqlite_splits_it():
    random = Random(0)
    words = [
        "CREATE TRIGGER",
        "explain",
        "END",
        "end",
        ";",
        ";",
        ";",
        "'",
        '"',
        "[",
        "]",
        "--",
        "\n",
        "/*",
        "*/",
        "a",
    ]
    for _ in range(3_000):
        script, expected = " ".join(random.choices(words, k=12)), [""]
        for character in script:
            expected[-1] += character
            if character == ";" and sqlite3.complete_statement(expected[-1]):
                expected.append("")
        assert list(statements_of(script)) == [each for each in expected if each.strip()], script
