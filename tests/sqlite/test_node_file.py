"""`totora restore` starts a cluster from the database of a node whose log is lost."""

import json
import shutil
from contextlib import closing

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.machinery.nodes import QUICK
from tests.sqlite.existing import KEPT, SIMPLE, export, machine_of, select, totora
from tests.sqlite.machines import run_all
from totora import Node
from totora.raft.storage.audit import AuditFile
from totora.raft.system.disk import RealDisk
from totora.sqlite import SqlDatabase
from totora.sqlite.disk.changes import mark_as_wrong, set_aside_if_wrong

MIGRATIONS = {2: "UPDATE t SET a = a * 10", 3: "UPDATE t SET a = a + 1"}


@pytest.fixture
def restore(tmp_path):
    """Restores a file into the directory `new`, and returns the report."""

    def restore(file, kind=None, address=("127.0.0.1", 1)):
        options = "--data", tmp_path / "new", "--id", 1, "--address", "{}:{}".format(*address)
        result = totora("restore", file, *options, "--write", "--json", machine=kind)
        report = json.loads(result.stdout)
        assert result.exit_code == bool(report["problems"]) != (tmp_path / "new").exists()
        return report

    return restore


@pytest.fixture
def file_of(start, tmp_path):
    """Makes the file that a killed node of this class leaves. All of its rows are in the WAL."""

    def file_of(kind):
        machine = start(kind)
        machine.use_version(max(kind.migrations, default=1))
        run_all(machine, "SELECT 1")
        return shutil.copytree(tmp_path / "a", tmp_path / "old/machine") / "state.sqlite"

    return file_of


@pytest.mark.slow
@pytest.mark.parametrize("user_version", [0, 7])
def test_database_without_its_log_serves_again(tmp_path, restore, user_version):
    nodes = free_addresses(1)

    def run(directory, script):
        database = SqlDatabase()
        with (
            Node(1, nodes, machine=database, data_dir=tmp_path / directory, settings=QUICK),
            closing(database.connect(timeout=HANG_S)) as db,
        ):
            db.executescript(script)
            return db.execute("SELECT a FROM t").fetchall(), db.execute("PRAGMA user_version").fetchone()

    run("old", SIMPLE + (f"PRAGMA user_version = {user_version}" if user_version else ""))
    for segment in (tmp_path / "old").glob("*.log"):
        segment.unlink()
    report = restore(tmp_path / "old/machine/state.sqlite", address=nodes[1])
    assert report["rows"] == {"t": 2}
    assert ["writes may be missing" in each for each in report["warnings"]] == [True]
    assert run("new", "INSERT INTO t VALUES (3)") == ([(1,), (2,), (3,)], (user_version,))


@pytest.mark.slow
@pytest.mark.parametrize("case", ["values", "rowids", "counter", "names", "FTS4", "R*Tree"])
def test_rows_of_a_node_come_back_unchanged(tmp_path, restore, file_of, case):
    script, query = KEPT[case]
    file = file_of(kind := machine_of(script))
    assert not restore(file, kind)["problems"]
    assert select(export(tmp_path / "new", tmp_path / "plain.db"), query) == select(file, query) != []


@pytest.mark.slow
@pytest.mark.parametrize("done", [(), (2,), (2, 3)])
def test_each_migration_runs_once(tmp_path, restore, file_of, done):
    file = file_of(machine_of(SIMPLE, {version: MIGRATIONS[version] for version in done}))
    kind, nodes = machine_of(SIMPLE, MIGRATIONS), free_addresses(1)
    assert not restore(file, kind, nodes[1])["problems"]
    with Node(1, nodes, machine=kind(), data_dir=tmp_path / "new", settings=QUICK) as node:
        node.wait(node.apply, "INSERT INTO t VALUES (0)", timeout_s=HANG_S)
    assert select(tmp_path / "new/machine/state.sqlite", "SELECT a FROM t") == [(11,), (21,), (0,)]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [None, machine_of(SIMPLE)], ids=["default service", "earlier release"])
def test_class_that_has_not_built_the_tables_is_refused(restore, file_of, kind):
    (problem,) = restore(file_of(machine_of(SIMPLE, MIGRATIONS)), kind)["problems"]
    assert "--objects" in problem


@pytest.mark.slow
@pytest.mark.parametrize(
    "case",
    [
        "alone",
        "renamed",
        "without WAL",
        "half replaced",
        "marked",
        "set aside",
        "quarantined",
        "linked",
        "damaged mark",
    ],
)
def test_file_that_may_be_wrong_is_refused(tmp_path, restore, file_of, start, case):
    kind = machine_of(SIMPLE)
    start(kind).close()  # Now the tables are in the file, so it looks complete without its WAL.
    file, words = file_of(kind), "whole"
    match case:
        case "alone":
            file = shutil.copy(file, tmp_path)
        case "renamed":
            file = shutil.copy(file, file.with_name("copy.sqlite"))
        case "without WAL":
            file.with_name("state.sqlite-wal").unlink()
        case "half replaced":
            shutil.copy(file, file.with_name("state.sqlite.complete"))
            words = "replacing"
        case "marked":
            mark_as_wrong(file)
            words = "wrong"
        case "set aside":
            mark_as_wrong(file)
            set_aside_if_wrong(file)
            file = file.parent / "former" / file.name
        case "quarantined" | "linked":
            AuditFile(RealDisk(str(tmp_path / "old"))).update(quarantine="the table t differs")
            words = "wrong"
            if case == "linked":
                (tmp_path / "machine").symlink_to(file.parent)
                file = tmp_path / "machine" / file.name
        case "damaged mark":
            (tmp_path / "old/AUDIT").write_text("damaged")
            words = "delete that file"
    (problem,) = restore(file, kind)["problems"]
    assert words in problem


def test_folder_without_its_data_directory_gets_a_warning(restore, file_of):
    report = restore(file_of(kind := machine_of(SIMPLE)), kind)
    assert any("quarantine" in each for each in report["warnings"])


def test_folder_may_be_a_link_to_another_disk(tmp_path, restore, file_of):
    file = file_of(kind := machine_of(SIMPLE))
    file.parent.symlink_to(file.parent.rename(tmp_path / "disk"))
    assert restore(file, kind)["rows"] == {"t": 2}
