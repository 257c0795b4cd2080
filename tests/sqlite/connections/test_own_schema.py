"""A database whose schema the application owns: its existing file, its orphans, and the tools of SQLAlchemy."""

import json
from contextlib import closing

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.machinery.nodes import QUICK
from tests.sqlite.existing import KEPT, SIMPLE, execute, export, restore, schema_of, select, totora
from totora import Client, Node, Service, command
from totora.sqlite import SqlDatabase
from totora.sqlite.default import service

pytestmark = pytest.mark.slow

ORPHANS = """
    CREATE TABLE parents (id INTEGER PRIMARY KEY, name);
    CREATE TABLE children (parent REFERENCES parents ON DELETE CASCADE);
    CREATE TABLE strays (gone REFERENCES dropped, name REFERENCES parents (name));
    CREATE TABLE alembic_version (version_num PRIMARY KEY);
    INSERT INTO alembic_version VALUES ('b2');
    INSERT INTO parents VALUES (1, 'Ann');
    INSERT INTO children (rowid, parent) VALUES (5, 1), (8, 2);
    INSERT INTO strays VALUES (1, 'Bob');
    PRAGMA user_version = 7;
"""
CONTENT = "SELECT children.rowid, * FROM children, strays, alembic_version, pragma_user_version"


@pytest.fixture
def file(tmp_path):
    return tmp_path / "app.db"


def report_of(file, machine=None):
    result = restore(file, machine, "--json")
    report = json.loads(result.stdout)
    assert result.exit_code == bool(report["problems"])
    return report


@pytest.mark.parametrize("case", [*KEPT, "orphans", "comment", "empty"])
def test_file_comes_back_with_its_schema_and_rows(case, file):
    script, query = {
        "orphans": (ORPHANS, CONTENT),
        "comment": (
            SIMPLE + "CREATE INDEX i ON t (a) -- why\n; CREATE VIEW v AS SELECT 1",
            "SELECT * FROM v",
        ),
        "empty": ("PRAGMA user_version = 3", "PRAGMA user_version"),
        **KEPT,
    }[case]
    result = restore(execute(file, script), None, "--write")
    assert result.exit_code == 0, result.output
    assert "for totora.sqlite.default:service" in result.stdout
    assert ("warning" in result.stdout) == (case == "statistics")
    out = export(file.with_name("1"), file.with_name("out.db"))
    assert select(out, query) == select(file, query) != []
    definitions = "SELECT name, sql FROM sqlite_master WHERE name NOT LIKE 'sqlite%' ORDER BY name"
    assert select(out, definitions) == select(file, definitions)


@pytest.mark.parametrize(
    ("script", "words"),
    [
        ("CREATE TABLE t (a COLLATE backwards)", "the table t: no such collation"),
        ("CREATE TABLE t (a); CREATE INDEX i ON t (own(a))", "the index i: no such function"),
        ("CREATE TABLE t (a UNIQUE ON CONFLICT ROLLBACK)", "the table t: ROLLBACK"),
        ("CREATE VIRTUAL TABLE t USING fts5(a, content='')", "content"),
        ("CREATE TABLE totora_state (a)", "belongs to totora"),
        (
            "CREATE TABLE t (a CHECK (a > 0)); PRAGMA ignore_check_constraints = ON; INSERT INTO t VALUES (0)",
            "1 of the rows of t",
        ),
    ],
)
def test_problems_of_a_file_name_a_remedy_without_a_class(script, words, file):
    problems = report_of(execute(file, script))["problems"]
    assert words in " ".join(problems)
    assert all("copy of the file" in each and "`tables`" not in each for each in problems)


@pytest.mark.parametrize("change", ["PRAGMA user_version = 1", "CREATE INDEX i ON t (a)", "DELETE FROM t"])
def test_checksum_follows_the_schema_and_the_version(change, file):
    checksum = report_of(execute(file, SIMPLE))["checksum"]
    assert report_of(execute(file, "VACUUM"))["checksum"] == checksum
    assert report_of(execute(file, change))["checksum"] != checksum


def test_class_with_tables_still_refuses_orphans(file):
    machine = type("Shop", (SqlDatabase,), {"tables": schema_of(execute(file, ORPHANS))})()
    assert "refers to a row that parents lacks" in " ".join(
        report_of(file, Service(machine=machine))["problems"]
    )


def test_orphans_pass_through_joins_comparisons_and_backups(file, tmp_path):
    nodes = free_addresses(2)
    first = {1: nodes[1]}
    listed = ("--nodes", "1={}:{}".format(*nodes[1]), "--timeout", HANG_S)
    assert restore(execute(file, ORPHANS), None, "--write", nodes=first).exit_code == 0
    one = Node(1, first, machine=(database := SqlDatabase()), data_dir=tmp_path / "1", settings=QUICK)
    two = Node(2, nodes, machine=SqlDatabase(), data_dir=tmp_path / "2", settings=QUICK, join=True)
    with one, two, closing(database.connect(timeout=HANG_S)) as db:
        assert db.execute("PRAGMA user_version").fetchall() == [(7,)]
        one.wait(one.members.add, 2, nodes[2])
        db.executescript(
            script := "DELETE FROM parents; INSERT INTO children VALUES (3); PRAGMA user_version = 8"
        )
        execute(file, script)
        for words in ["compare"], ["snapshot"], ["backup", tmp_path / "backup"]:
            assert (result := totora(*words, *listed)).exit_code == 0, result.output
        eventually_in_thread("both have all", lambda: two.status().applied_index == one.status().last_index)
    assert (
        totora("restore", tmp_path / "backup", "--data", tmp_path / "3", "--id", 1, "--write").exit_code == 0
    )
    for source in "2", "backup", "3":
        out = export(tmp_path / source, tmp_path / "out.db")
        assert select(out, CONTENT) == select(file, CONTENT)
    assert restore(out, None, id=4, nodes={4: nodes[1]}).exit_code == 0


def test_default_service_gets_methods_later(file, tmp_path):
    @command(since=2)
    def add(self) -> None:
        self.db.execute("INSERT INTO t VALUES (3)")

    nodes, later = free_addresses(1), type("SqlDatabase", (SqlDatabase,), {"add": add})()
    assert restore(execute(file, SIMPLE), None, "--write", nodes=nodes).exit_code == 0
    with Node(1, nodes, machine=(first := SqlDatabase()), data_dir=tmp_path / "1", settings=QUICK):
        first.connect(timeout=HANG_S).executescript("DELETE FROM t WHERE a = 1")
    with Node(1, nodes, machine=later, data_dir=tmp_path / "1", settings=QUICK) as node:
        eventually_in_thread("version 2 is in force", lambda: node.status().upgrade.version_in_force == 2)
        later.add.wait()
        with Client(nodes, machine=(former := SqlDatabase()), settings=QUICK):
            db = former.connect(timeout=HANG_S, isolation_level=None)
            db.execute("INSERT INTO t VALUES (4)")
            assert db.execute("SELECT a FROM t").fetchall() == [(2,), (3,), (4,)]


@pytest.mark.parametrize("is_one_transaction", [False, True])
def test_rebuild_of_a_parent_keeps_its_children(is_one_transaction):
    metadata = sa.MetaData()
    key = sa.ForeignKey("parents.id", ondelete="CASCADE")
    parents = sa.Table(
        "parents",
        metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("name", sa.Text, index=True),
    )
    children = sa.Table("children", metadata, sa.Column("parent", sa.Integer, key))
    engine = sa.create_engine("sqlite+totora://", poolclass=sa.NullPool)
    with service.testing(), engine.connect() as db:
        for _ in range(2):
            metadata.create_all(engine)
        db.execute(parents.insert().values(id=1, name="Ann"))
        db.execute(children.insert().values(parent=1))
        db.commit()
        context = MigrationContext.configure(db)
        assert compare_metadata(context, metadata) == []
        if is_one_transaction:
            db.exec_driver_sql("BEGIN IMMEDIATE")
        with Operations(context).batch_alter_table("parents", recreate="always") as batch:
            batch.alter_column("name", nullable=False)
        db.commit()
        assert db.execute(parents.join(children).select()).all() == [(1, "Ann", 1)]
        with pytest.raises(sa.exc.IntegrityError, match="NOT NULL"):
            db.execute(parents.insert().values(id=2))
