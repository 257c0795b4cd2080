"""`totora export --sqlite` writes the tables of a `SqliteMachine` as a plain file."""

import json
import re
import shutil
from contextlib import ExitStack

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.machinery.nodes import QUICK
from tests.sqlite.existing import execute, export, machine_of, select, totora
from totora import Node, command
from totora.offline.upgrade_check import check_upgrade
from totora.sqlite import SqliteMachine

pytestmark = pytest.mark.slow

TABLES = "CREATE TABLE t (a)"
Shop = machine_of(TABLES)
NewShop = machine_of(TABLES, {2: "UPDATE t SET a = a * 10"})


def values_in(file):
    assert select(file, "SELECT name FROM sqlite_master") == [("t",)]
    return [a for (a,) in select(file, "SELECT a FROM t")]


def add(node, value):
    node.wait(node.apply, f"INSERT INTO t VALUES ({value})", timeout_s=HANG_S)


def option_of(nodes):
    return "--nodes=" + ",".join(f"{id}={host}:{port}" for id, (host, port) in nodes.items())


def test_each_source_has_all_rows(tmp_path):
    nodes, data, out = free_addresses(1), tmp_path / "data", tmp_path / "out.db"
    with Node(1, nodes, machine=Shop(), data_dir=data, settings=QUICK) as node:
        add(node, 1)
        node.wait(node.snapshot)
        add(node, 2)
        assert totora("backup", tmp_path / "backup", option_of(nodes)).exit_code == 0
        add(node, 3)
        assert "is in use" in totora("export", "--sqlite", out, "--data", data).stderr
        assert totora("export", "--sqlite", out, option_of(nodes)).exit_code == 0
        add(node, 4)
    assert values_in(out) == [1, 2, 3]
    assert "exists" in totora("export", "--sqlite", out, "--data", data).stderr
    assert values_in(export(tmp_path / "backup", out, machine=NewShop)) == [1, 2]
    before = {each: each.read_bytes() for each in data.rglob("*") if each.is_file()}
    assert values_in(export(data, out)) == [1, 2, 3, 4]
    own_file = data / "machine/state.sqlite"
    assert "would change" in totora("export", "--sqlite", own_file, "--data", data, "--force").stderr
    assert {each: each.read_bytes() for each in data.rglob("*") if each.is_file()} == before
    own_file.write_bytes(before[own_file][:-4096] + bytes(4096))
    assert "damaged" in totora("export", "--sqlite", out, "--data", data, "--force").stderr
    assert values_in(out) == [1, 2, 3, 4]


def test_each_source_has_the_rows_after_each_entry(tmp_path):
    """The history has snapshots, a migration, and for the last source a recovery, which changes the cluster's ID."""
    nodes, data, out = free_addresses(1), tmp_path / "data", tmp_path / "out.db"
    expected = {}

    def note(node):
        rows = node.wait(node.query, "SELECT a FROM t", timeout_s=HANG_S)
        expected[node.status().applied_index] = [a for (a,) in rows]

    def check(*source):
        for index, values in expected.items():
            words = "export", "--sqlite", out, "--force", "--at", index, *source
            assert (result := totora(*words, machine=NewShop)).exit_code == 0, result.output
            assert values_in(out) == values, (source, index)

    with Node(1, nodes, machine=Shop(), data_dir=data, settings=QUICK) as node:
        add(node, 1)
        node.wait(node.snapshot)
        for value in 2, 3:
            add(node, value)
            note(node)
    with Node(1, nodes, machine=NewShop(), data_dir=data, settings=QUICK) as node:
        eventually_in_thread("migrated", lambda: node.status().upgrade.version_in_force == 2)
        note(node)
    check("--data", data)
    with Node(1, nodes, machine=NewShop(), data_dir=data, settings=QUICK) as node:
        node.wait(node.snapshot)
        add(node, 4)
        note(node)
        add(node, 5)
        assert totora("backup", "--history", tmp_path / "backup", option_of(nodes)).exit_code == 0
        check(option_of(nodes))
    assert list(expected.values()) == [[1, 2], [1, 2, 3], [10, 20, 30], [10, 20, 30, 4]]
    check("--data", tmp_path / "backup")
    assert totora("recover", "--data", data, "--write").exit_code == 0
    check("--data", data)
    refused = totora("export", "--sqlite", out, "--force", "--data", data, "--at", min(expected))
    assert refused.stderr.endswith("give your service with --objects\n")


def test_tools_say_what_they_do(tmp_path):
    data = tmp_path / "data"
    with Node(1, nodes := free_addresses(1), machine=Shop(), data_dir=data, settings=QUICK) as node:
        add(node, 1)
    assert totora("export", "--sqlite", tmp_path / "out", "--data", data).stderr.startswith(
        "exporting the rows\n"
    )
    assert "migration" not in totora("check-upgrade", "--data", data, machine=Shop).output
    assert (
        "the migrations up to version 2 have run"
        in totora("check-upgrade", "--data", data, machine=NewShop).stdout
    )
    with Node(1, nodes, machine=NewShop(), data_dir=data, settings=QUICK) as node:
        eventually_in_thread("migrated", lambda: node.status().upgrade.version_in_force == 2)
    report = json.loads(totora("check-upgrade", "--data", data, "--json", machine=NewShop).stdout)
    assert report["migrated_to"] is None


def test_new_version_without_a_script_is_no_migration(tmp_path):
    class Before(SqliteMachine):
        tables = TABLES

        @command
        def add(self) -> None:
            self.db.execute("INSERT INTO t VALUES (1)")

    class After(Before):
        @command(since=2)
        def clear(self) -> None:
            self.db.execute("DELETE FROM t")

    After.__name__ = Before.__name__
    with Node(1, free_addresses(1), machine=(shop := Before()), data_dir=tmp_path, settings=QUICK):
        shop.add.wait()
    assert check_upgrade(tmp_path, machine=After()).migrated_to is None


@pytest.mark.parametrize(("lost", "expected"), [("command", [1, 2]), ("migration", [10])])
def test_lost_transactions_are_not_left_out_silently(lost, expected, tmp_path):
    nodes, data, out = free_addresses(1), tmp_path / "data", tmp_path / "out.db"
    with Node(1, nodes, machine=Shop(), data_dir=data, settings=QUICK) as node:
        add(node, 1)
    shutil.copytree(data / "machine", tmp_path / "old")
    with Node(
        1, nodes, machine=Shop() if lost == "command" else NewShop(), data_dir=data, settings=QUICK
    ) as node:
        if lost == "command":
            add(node, 2)
        else:
            eventually_in_thread(
                "it is migrated", lambda: node.wait(node.query, "SELECT 1 FROM t WHERE a = 10")
            )
    assert values_in(export(data, tmp_path / "whole.db")) == expected
    shutil.copytree(tmp_path / "old", data / "machine", dirs_exist_ok=True)
    refused = totora("export", "--sqlite", out, "--data", data)
    assert (refused.exit_code, list(tmp_path.glob("out*"))) == (1, [])
    assert values_in(export(data, out, *re.search(r"--at \d+", refused.stderr)[0].split())) == [1]
    # A migration runs only if the log has it.
    assert values_in(export(data, out, machine=NewShop)) == expected


def test_states_are_read_for_a_repair(tmp_path):
    nodes, out = free_addresses(2), tmp_path / "out.db"

    def start(stack):
        return [
            stack.enter_context(Node(id, nodes, machine=Shop(), data_dir=tmp_path / str(id), settings=QUICK))
            for id in nodes
        ]

    with ExitStack() as stack:
        for node in (started := start(stack)):
            add(node, 1)
        started[0].wait(started[0].query, "SELECT 1")
    execute(tmp_path / "2/machine/state.sqlite", "UPDATE t SET a = 2")
    with ExitStack() as stack:
        add(start(stack)[0], 3)
        assert totora("compare", option_of(nodes)).exit_code == 1
        assert "totora export --data BACKUP --sqlite FILE" in " ".join(
            totora("status", option_of(nodes)).output.split()
        )
        for id in nodes:
            assert (
                totora("backup", tmp_path / "backup", "--force", "--id", id, option_of(nodes)).exit_code == 0
            )
            assert values_in(export(tmp_path / "backup", out)) == [id, id, 3]
        repaired = json.loads(totora("repair", "--id", 2, "--from", 1, "--json", option_of(nodes)).stdout)
        assert values_in(export(repaired["copy"], out)) == [2, 2, 3]
    assert values_in(export(tmp_path / "2", out)) == [1, 1, 3]


def test_rebuild_gives_back_the_space_of_deleted_rows(tmp_path):
    nodes, data = free_addresses(1), tmp_path / "data"
    with Node(1, nodes, machine=Shop(), data_dir=data, settings=QUICK) as node:
        add(node, "zeroblob(2000000)")
        node.wait(node.apply, "UPDATE t SET a = 1", timeout_s=HANG_S)
        node.wait(node.snapshot)
    before = (data / "machine/state.sqlite").stat().st_size
    shutil.rmtree(data / "machine")
    with Node(1, nodes, machine=Shop(), data_dir=data, settings=QUICK) as node:
        add(node, 2)
    assert (data / "machine/state.sqlite").stat().st_size < before / 10
    assert values_in(export(data, tmp_path / "out.db")) == [1, 2]


def test_backup_warns_if_the_rows_cannot_be_saved(tmp_path):
    def fail():
        raise ValueError("no rows today")

    nodes, machine, backup = free_addresses(1), Shop(), tmp_path / "backup"
    machine.snapshot = fail
    with Node(1, nodes, machine=machine, data_dir=tmp_path / "data", settings=QUICK) as node:
        add(node, 1)
        made = totora("backup", backup, option_of(nodes))
    for result in made, totora("backup", "--verify", backup):
        assert result.exit_code == 0
        assert re.match("warning: .* no rows today", result.stderr)
    assert values_in(export(backup, tmp_path / "out.db", machine=Shop)) == [1]
