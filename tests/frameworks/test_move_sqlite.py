"""Follows the guide that moves a SQLite service to three hosts and back."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from support.waiting import eventually_in_thread
from tests.frameworks.moving import Host, Load, leader_among, shell
from tests.machinery.hosts import IDS, NODES, Network, copying_to_hosts
from tests.machinery.pages import block, guide, patched, with_free_ports, write_files
from tests.sqlite.existing import select

pytestmark = pytest.mark.slow


def deploy_migration(hosts, page, load, wait_for_all):
    first = hosts[0]
    for host in hosts:
        (host.folder / "store.py").write_text(
            patched(Path("store.py").read_text(), block(page, "diff", "migrations"))
        )
        if host is first:
            assert "starts with the same state" in first.follow("check-upgrade")
        with load.on(set(hosts) - {host}):
            host.stop()
            host.start()
            wait_for_all()

    def is_migrated():
        return "done" in first.run("totora export --sqlite now.db --force; sqlite3 now.db .schema")

    eventually_in_thread("the migration has run", is_migrated)


@pytest.mark.parametrize("has_migration", [False, True], ids=["new", "migrated"])
def test_service_moves_in_and_leaves_with_equal_rows(has_migration, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        network = Network()
        stack.callback(network.remove)
        page, nodes = guide("move-sqlite"), with_free_ports(NODES)
        write_files(tmp_path, "move-sqlite")
        for word in "CREATE TABLE", " .schema", "--address":
            shell(["bash", "-e", "-c", block(page, "sh", word)])
        shell(["bash", "-e", "-c", copying_to_hosts("notes.db* schema.sql *.py")])
        load = Load(select("notes.db", "SELECT * FROM notes"))
        hosts = [Host(id, network, nodes, page, "store:service", "/notes/{}", "/notes?text={}") for id in IDS]
        first = hosts[0]

        def wait_for_all():
            for host in hosts:
                host.wait_for(*load.notes[-1])

        (summary,) = {host.restore("notes.db") for host in hosts}
        assert "2 rows in 1 table, with the checksum" in summary
        for host in hosts:
            host.start()
            stack.callback(host.kill)
        wait_for_all()

        load.add(first)
        first.run("totora export --sqlite new.db")  # The cluster has had no restart yet.
        assert select(first.folder / "new.db", "SELECT * FROM notes") == load.notes

        leader = leader_among(hosts)
        with load.on(hosts):
            load.killed = leader
            leader.kill()
            load.wait_for_writes()
            leader.start()
            wait_for_all()
        load.killed = None

        if has_migration:
            deploy_migration(hosts, page, load, wait_for_all)
        first.run("totora backup notes.backup")
        assert first.request("POST", "/notes?text=lost")
        for host in hosts:
            host.stop()
            host.run("mv data before-restore")
        first.run("totora restore notes.backup --data data --id 1 --write")
        for host in hosts:
            host.start()
        first.wait_for(*load.notes[-1])
        for member in first.run("echo $TOTORA_NODES").strip().split(",")[1:]:
            first.run(f"totora members add {member.replace('=', ' ')}")
        wait_for_all()
        for host in hosts:
            load.add(host)

        hosts[-1].follow("plain.db")
        rows = select(hosts[-1].folder / "plain.db", "SELECT * FROM notes")
        assert len({text for _, text, *_ in rows}) == len(rows)
        answered = [row for row in rows if row[1] not in load.unanswered]
        assert answered == [(*note, 0) if has_migration else note for note in sorted(load.notes)]
        assert (first.folder / "notes.db").read_bytes() == Path("notes.db").read_bytes()
