"""The rowid that an INSERT has chosen is a part of its outcome. These tests need no Raft."""

import sqlite3
from contextlib import ExitStack, suppress

import msgspec
import pytest

from tests.sqlite.files import damage_rows
from tests.sqlite.groups import run_group
from totora import SqliteMachine, command
from totora.raft.wire.recorded import decode_recorded
from totora.rules import RULES
from totora.sqlite.guards.rowids import INSERTS_WITH_TRIGGER
from totora.sqlite.methods.data import RecordedData
from totora.state.stored.data import Commands, Run
from totora.state.stored.failures import UnrepeatableRecord

pytestmark = pytest.mark.slow

LOSS = "DELETE FROM t WHERE v = 'b'"


class Tables(SqliteMachine):
    tables = """
        CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE); CREATE TABLE u (t REFERENCES t); CREATE TABLE v (v);
        CREATE TABLE w (k PRIMARY KEY) WITHOUT ROWID; CREATE VIRTUAL TABLE f USING fts5(v);
        INSERT INTO t (v) VALUES ('a'), ('b'); INSERT INTO f VALUES ('a'), ('b'); INSERT INTO v VALUES ('a'), ('b')
    """

    @command
    def run(self, statements: list[str]) -> None:
        for each in statements:
            with suppress(sqlite3.IntegrityError):
                self.db.execute(each)


@pytest.fixture
def repeat(tmp_path):
    def repeat(damage, statements, rules=RULES, last_rowid=None, engine=sqlite3.sqlite_version):
        """Returns the steps as they are encoded. last_rowid: what another SQLite has left at the leader."""
        damage_rows(machine, damage)
        leader.use_rules(rules)
        follower.use_rules(rules)
        (entry,) = run_group(leader, [statements], Tables)
        assert decode_recorded(entry).raised is None
        fields = msgspec.msgpack.decode(entry)
        fields[2] = engine
        if last_rowid is not None:
            fields[6][-1][6] = last_rowid
        follower.execute(Run([Commands(1, [msgspec.msgpack.encode(fields)])], rules))
        return fields[6]

    with ExitStack() as stack:
        leader, follower = RecordedData(machine := Tables()), RecordedData(Tables())
        for name, node in ("leader", leader), ("follower", follower):
            (tmp_path / name).mkdir()
            node.open(tmp_path / name)
            stack.callback(node.close)
        yield repeat


@pytest.mark.parametrize(
    ("damage", "statements"),
    [
        (LOSS, "INSERT INTO t (v) VALUES ('c')"),
        (LOSS, "REPLACE INTO t (v) VALUES ('c')"),
        (LOSS, "INSERT INTO t (v) VALUES ('c'), ('d') RETURNING id"),
        (LOSS, "WITH c AS (SELECT 'c') INSERT INTO t (v) SELECT * FROM c"),
        (LOSS, "INSERT INTO t (v) VALUES ('b') ON CONFLICT (v) DO UPDATE SET v = 'b'"),
        (LOSS, "INSERT INTO u (rowid) VALUES (2); INSERT INTO t (v) VALUES ('c')"),
        (
            "INSERT INTO t (v) VALUES ('c')",
            "INSERT INTO t (v) VALUES ('c') ON CONFLICT (v) DO UPDATE SET v = 'c'",
        ),
        ("DELETE FROM v WHERE v = 'b'", "INSERT INTO v (v) VALUES ('c')"),
        ("DELETE FROM f WHERE v = 'b'", "INSERT INTO f VALUES ('c')"),
    ],
)
def test_follower_halts_at_another_rowid(repeat, damage, statements):
    with pytest.raises(UnrepeatableRecord, match=r"left the rowid \d+ instead of \d+ here") as raised:
        repeat(damage, statements.split(";"))
    assert raised.value.outcome


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT OR IGNORE INTO t (v) VALUES ('a')",
        "INSERT OR FAIL INTO t (v) VALUES ('c'), ('a')",
        "INSERT INTO u VALUES (99)",
        "INSERT INTO f (f) VALUES ('optimize')",
        "WITH c AS (SELECT 'into') UPDATE f SET v = 'c'",
        "DELETE FROM f",
    ],
)
def test_statement_that_adds_no_row_has_no_rowid(repeat, statement):
    earlier = ["INSERT INTO u VALUES (1)"] * (INSERTS_WITH_TRIGGER + 1)
    steps = repeat(LOSS, [*earlier, statement])
    assert [len(step) for step in steps[-2:]] == [7, 6]


@pytest.mark.parametrize("left", [0, 3])
@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO t (v) VALUES ('a') ON CONFLICT (v) DO UPDATE SET v = 'a'",
        "INSERT INTO w VALUES (1), (2)",
        "WITH c AS (SELECT 'a') INSERT OR IGNORE INTO t (v) SELECT * FROM c",
    ],
)
def test_versions_of_sqlite_agree_on_an_insert_that_chooses_no_rowid(repeat, statement, left):
    """After a write to an FTS4 table, SQLite 3.53 leaves the last rowid 0 where 3.40 keeps the earlier one."""
    statements = ["CREATE VIRTUAL TABLE old USING fts4(v)", "INSERT INTO old (docid, v) VALUES (3, 'a')"]
    repeat(LOSS, [*statements, statement], last_rowid=left)


def test_another_sqlite_may_add_the_rows_of_a_select_in_another_order(repeat):
    """SQLite 3.40 and 3.53 differ for `a LEFT JOIN b ... WHERE b.x IN (0, 1)`, and end with equal rows."""
    copy = "INSERT INTO t (id) SELECT rowid + 10 FROM v"
    repeat("SELECT 0", [copy], last_rowid=11, engine="3.999.0")


@pytest.mark.parametrize(
    ("statement", "engine"),
    [
        ("INSERT INTO t (v) SELECT rowid FROM v", sqlite3.sqlite_version),
        ("INSERT INTO t (v) SELECT 'c'", "3.999.0"),
        ("INSERT INTO t (v) VALUES ('c'), ('d')", "3.999.0"),
        ("INSERT INTO t (v) SELECT id FROM t UNION SELECT 0", "3.999.0"),
    ],
)
def test_follower_halts_if_no_order_explains_the_rowid(repeat, statement, engine):
    with pytest.raises(UnrepeatableRecord, match="left the rowid"):
        repeat(LOSS, [statement], engine=engine)


def test_halt_does_not_depend_on_a_reset_of_the_rowid(repeat):
    """Members form a majority only with the same outcome. A newer SQLite leaves 0 after this upsert."""
    upsert = "INSERT INTO t (v) VALUES ('b') ON CONFLICT (v) DO UPDATE SET v = 'b'"
    statements = ["CREATE VIRTUAL TABLE old USING fts4(v)", "INSERT INTO old (docid, v) VALUES (7, 'a')"]
    with pytest.raises(UnrepeatableRecord, match="left the rowid 7 instead of 2"):
        repeat(LOSS, [*statements, upsert])
