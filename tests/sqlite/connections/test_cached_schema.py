"""What a node has cached of the schema never outlives a change, a rollback or a restored snapshot.

Seeded scripts must have the outcomes that they have with `sqlite3`. Converters reveal the definitions that were used.
"""

import sqlite3
from contextlib import closing
from random import Random

import pytest

from tests.machinery.marks import marked
from tests.machinery.sizes import sized
from tests.sqlite.connections.local.hosts import begin_request, running_host
from totora.sim import Cluster
from totora.sqlite import SqlDatabase
from totora.sqlite.guards.rowids import LARGEST_ROWID

pytestmark = pytest.mark.slow

TYPES = "RED", "GREEN", "BLUE"
OPTIONS = {"isolation_level": None, "detect_types": sqlite3.PARSE_DECLTYPES}
SCHEMA = "CREATE VIRTUAL TABLE texts USING fts5 (body); INSERT INTO texts VALUES ('x'), ('y'), ('z')"
NEW_TABLE = (
    "DROP TABLE IF EXISTS {table}; CREATE TABLE {table} (one {type}); INSERT INTO {table} VALUES ('x')"
)
CHANGES = [
    NEW_TABLE,
    NEW_TABLE,
    "ALTER TABLE {table} ADD two {type} DEFAULT 'y'",
    "ALTER TABLE {table} DROP two",
    "ALTER TABLE a RENAME TO c; ALTER TABLE b RENAME TO a; ALTER TABLE c RENAME TO b",
    "DROP VIEW IF EXISTS shown; CREATE VIEW shown AS SELECT * FROM {table}",
    "INSERT INTO texts (texts, rank) VALUES ('rank', 'bm25({weight})')",
    # The leader undoes this by rolling its transaction back, and executing the earlier writes again.
    "UPDATE {table} SET one = json('[')",
    "SAVEPOINT s",
    "ROLLBACK TO s",
    "RELEASE s",
]
READS = "SELECT * FROM a; SELECT * FROM b; SELECT * FROM shown"
# Only the writer reads the rank, because in SQLite 3.40 itself, other connections notice a new setting too late.
RANK = "SELECT rank FROM texts ('x')"
READS_OF_WRITER = f"SAVEPOINT t; UPDATE a SET one = one RETURNING *; {READS}; {RANK}; RELEASE t"


@pytest.fixture
def plain(monkeypatch):
    for name in TYPES:
        monkeypatch.setitem(sqlite3.converters, name, lambda value, name=name: (name, value))
    with closing(sqlite3.connect(":memory:", cached_statements=0, **OPTIONS)) as plain:
        yield plain


def outcome_of(db, sql):
    try:
        return db.execute(sql).fetchall()
    except sqlite3.OperationalError as error:
        return str(error)


def compare(ours, plain, script):
    for sql in script.split("; "):
        # A plain connection would remember a setting of a full-text table that was rolled back.
        for each in "SAVEPOINT u", "CREATE TEMP VIEW u AS SELECT 0", "ROLLBACK TO u", "RELEASE u":
            plain.execute(each)
        assert outcome_of(ours, sql) == outcome_of(plain, sql), sql


def compare_script(ours, plain, seed):
    random = Random(seed)
    compare(ours, plain, "; ".join([SCHEMA, *(NEW_TABLE.format(table=each, type="RED") for each in "ab")]))
    for _ in range(sized(small=12, large=25)):
        compare(ours, plain, "BEGIN; SAVEPOINT s")
        for change in random.choices(CHANGES, k=random.choice([1, 1, 4])):
            names = {
                "table": random.choice("ab"),
                "type": random.choice(TYPES),
                "weight": random.randrange(9),
            }
            compare(ours, plain, f"{change.format(**names)}; {READS_OF_WRITER}")
        compare(ours, plain, f"{random.choice(['COMMIT', 'ROLLBACK'])}; {READS}; {READS_OF_WRITER}")
        with pytest.raises(sqlite3.NotSupportedError, match="rowid"):
            ours.execute(f"INSERT INTO {random.choice('ab')} (rowid) VALUES ({LARGEST_ROWID})")


@pytest.mark.parametrize("seed", marked(range(4), release_from=2))
def test_script_has_the_outcomes_that_it_has_with_sqlite3(seed, plain):
    with Cluster(1, machine=SqlDatabase) as cluster:
        database = cluster.start().settle().attach(SqlDatabase())
        with closing(database.connect(**OPTIONS)) as ours:
            compare_script(ours, plain, seed)


def test_script_has_these_outcomes_with_local_reads(plain, tmp_path):
    with running_host(tmp_path) as host, closing(host.database.connect(read="local", **OPTIONS)) as ours:
        begin_request(ours, uses_snapshots=True)
        compare_script(ours, plain, 4)
        assert "SELECT * FROM a" in host.local


@pytest.mark.parametrize("needs_snapshot", [False, True])
def test_former_leader_uses_the_schema_that_it_has_received(needs_snapshot, plain):
    with Cluster(3, machine=SqlDatabase) as cluster:
        database = cluster.start().settle().attach(SqlDatabase())
        first = cluster.leader()
        with closing(database.connect(**OPTIONS)) as ours:
            compare(ours, plain, f"{NEW_TABLE.format(table='a', type='RED')}; {READS}; {READS_OF_WRITER}")
            cluster.transfer()
            cluster.settle().partition([first], cluster.others(first)).advance(20)  # Its connections end.
            compare(ours, plain, NEW_TABLE.format(table="a", type="BLUE"))
            for _ in range(3 * needs_snapshot):
                compare(ours, plain, "INSERT INTO a (one) VALUES ('y')")
                cluster.call(lambda node: node.snapshot(), at=cluster.leader())
            cluster.heal().settle().transfer(first)
            assert bool(cluster.status(first).snapshot_index) == needs_snapshot
            compare(ours, plain, f"{READS}; {READS_OF_WRITER}")
