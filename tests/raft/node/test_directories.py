"""Tests operators' mistakes with data directories: old copies, clones and deletions."""

import asyncio
import shutil
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.cli.shell import totora
from tests.machinery.nodes import QUICK
from tests.sqlite.shop import Ledger
from totora import (
    Client,
    ConfigurationError,
    Node,
    NodeStopped,
    Replicated,
    StorageError,
    command,
    query,
)
from totora.objects import Dict
from totora.raft.core import log
from totora.raft.node import directory_watch

pytestmark = pytest.mark.slow

SETTINGS = replace(QUICK, segment_bytes=16 << 10, request_timeout_s=HANG_S, handshake_timeout_s=HANG_S)


class Cluster(AsyncExitStack):
    def __init__(self, folder, size=3, **settings):
        super().__init__()
        self.folder, self.settings = folder, replace(SETTINGS, **settings)
        self.addresses, self.nodes, self.kv = free_addresses(size), {}, {}

    async def __aenter__(self):
        for id in self.addresses:
            await self.start(id)
        await self.put("first")
        return self

    async def start(self, id):
        self.kv[id] = Dict(str)
        self.nodes[id] = await self.run(id, self.addresses, str(id), self.kv[id])

    def run(self, id, addresses, directory, kv, **options):
        path = self.folder / directory
        return self.enter_async_context(
            Node(id, addresses, objects=[kv], data_dir=path, settings=self.settings, **options)
        )

    async def put(self, key, value="value"):
        await self.kv[1].put(key, value)
        for kv in self.kv.values():
            assert await kv.get(key) == value

    async def copy(self, id):
        await self.nodes[id].stop()
        shutil.copytree(self.folder / str(id), self.folder / "copy")
        await self.start(id)
        await self.put("after the copy")
        peers = self.nodes[id].status
        await eventually("it is connected", lambda: all(peer.linked for peer in peers().peers))

    async def backup(self, *options):
        listed = ",".join(f"{id}={host}:{port}" for id, (host, port) in self.addresses.items())
        return await asyncio.to_thread(totora, "backup", self.folder / "backup", "--nodes", listed, *options)

    async def restore_directory(self):
        words = "restore", self.folder / "backup", "--data", self.folder / "new", "--id", "1", "--write"
        ended = await asyncio.to_thread(totora, *words)
        assert ended.code == 0, ended

    async def restore(self, replica):
        await self.restore_directory()
        await self.run(1, free_addresses(1), "new", replica)

    async def restored(self):
        await self.restore(kv := Dict(str))
        return {key: value async for key, value in kv.items()}


def delete_directory(path):
    shutil.rmtree(path, ignore_errors=True)  # A running node may create its next segment meanwhile.


def events(caplog, name):
    return [record.fields for record in caplog.records if getattr(record, "event", None) == name]


def test_old_copy_is_repaired_and_reported(tmp_path, caplog):
    async def scenario():
        async with Cluster(tmp_path) as cluster:
            id = cluster.nodes[1].status().leader % 3 + 1
            await cluster.copy(id)
            assert events(caplog, "peer_rolled_back") == []
            await cluster.nodes[id].stop()
            delete_directory(tmp_path / str(id))
            (tmp_path / "copy").rename(tmp_path / str(id))
            await cluster.start(id)
            assert await cluster.kv[id].get("after the copy") == "value"
            assert {fields["peer"] for fields in events(caplog, "peer_rolled_back")} == {id}

    run(scenario())


@pytest.mark.parametrize("announces", ["its own address", "the address of the original"])
def test_clone_stops_and_original_continues(tmp_path, announces):
    async def scenario():
        async with Cluster(tmp_path) as cluster:
            await cluster.copy(2)
            address = free_addresses(1)[1]
            addresses = cluster.addresses | ({2: address} if announces == "its own address" else {})
            for _ in range(2):  # At the second start, the copy has been started more often than the original.
                clone = await cluster.run(2, addresses, "copy", Dict(str), bind=address)
                cause = await clone.stopped()
                assert isinstance(cause, ConfigurationError)
                assert "node 2 is already running" in str(cause)
            await cluster.put("after the clone")

    run(scenario())


def delete(pattern):
    return lambda path: [each.unlink(missing_ok=True) for each in path.glob(pattern)]


def replace_with_copy(path):
    shutil.copytree(path.rename(path.with_name("moved")), path, ignore=shutil.ignore_patterns("*.tmp"))


MISTAKES = {
    "directory": delete_directory,
    "content": delete("*"),
    "identity": delete("IDENTITY"),
    "first segment": delete("*01.log"),
    "snapshots": delete("*.snapshot"),
    "replaced": replace_with_copy,
}


async def fill(cluster):
    """Write a snapshot, and several segments after it. Returns the content."""
    for node in cluster.nodes.values():
        await node.snapshot()
    content = {f"key {number}": "x" * 6_000 for number in range(8)}
    for key, value in content.items():
        await cluster.put(key, value)
    return content | {"first": "value"}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_deletion_stops_writes_and_allows_a_backup(tmp_path, monkeypatch, mistake):
    monkeypatch.setattr(log, "TAIL_BYTES_MAX", 100)  # The backup must read the deleted files.

    async def scenario():
        async with Cluster(tmp_path, 1) as cluster:
            node, content = cluster.nodes[1], await fill(cluster)
            MISTAKES[mistake](tmp_path / "1")
            await eventually("it notices", lambda: node.status().directory_lost)
            assert "deleted" in node.status().why
            assert {m.name: m.samples for m in node.metrics()}["totora_directory_lost"][0].value == 1
            with pytest.raises(NodeStopped, match="totora backup"):
                await cluster.kv[1].put("late", "value")
            ended = await cluster.backup()
            assert ended.code == 0, ended
            assert "was deleted" in ended.err
            assert await cluster.restored() == content
        assert isinstance(await node.stopped(), StorageError)

    run(scenario())


def test_write_that_fails_before_the_check_keeps_the_data(tmp_path, monkeypatch):
    monkeypatch.setattr(directory_watch, "CHECK_NS", 10**12)

    async def scenario():
        async with Cluster(tmp_path, 1) as cluster:
            content = await fill(cluster)
            delete_directory(tmp_path / "1")
            await asyncio.gather(cluster.kv[1].put("new segment", "x" * 20_000), return_exceptions=True)
            await eventually("it notices", lambda: cluster.nodes[1].status().directory_lost)
            assert (await cluster.backup()).code == 0
            assert (await cluster.backup("--force")).code == 1, "it replaces no other backup"
            assert await cluster.restored() == content

    run(scenario())


def test_deletion_that_a_stored_machine_notices_first_allows_a_backup(tmp_path, monkeypatch):
    monkeypatch.setattr(directory_watch, "CHECK_NS", 10**12)
    monkeypatch.setattr(directory_watch, "DELETION_NS", 10**12)

    async def scenario():
        async with AsyncExitStack() as stack:
            cluster = stack.push_async_exit(Cluster(tmp_path, 1))
            node = Node(1, cluster.addresses, machine=Ledger(), data_dir=tmp_path / "1", settings=SETTINGS)
            await cluster.enter_async_context(node)
            await node.apply("acknowledged")
            delete_directory(tmp_path / "1/machine")
            await node.apply("after the rebuild")
            delete_directory(tmp_path / "1")  # The next rebuild fails.
            await eventually("it notices", lambda: node.status().directory_lost)
            assert (await cluster.backup()).code == 0
            await cluster.restore_directory()
            new = Node(1, free_addresses(1), machine=Ledger(), data_dir=tmp_path / "new", settings=SETTINGS)
            await cluster.enter_async_context(new)
            names = await new.query("SELECT name FROM rows ORDER BY id")
            assert names == [("acknowledged",), ("after the rebuild",)]

    run(scenario())


def test_backup_after_deletion_keeps_the_effects_of_an_earlier_program(tmp_path):
    class Sales(Replicated):
        total: int

        @command
        def sell(self) -> None:
            self.total += 10

    old = Sales()

    class Sales(Replicated):
        total: int

        @command
        def sell(self) -> None:
            self.total += 12

        @query
        def get(self) -> int:
            return self.total

    async def scenario():
        async with AsyncExitStack() as stack:
            cluster = stack.push_async_exit(Cluster(tmp_path, 1))
            node = await cluster.run(1, cluster.addresses, "1", old)
            await old.sell()
            await node.stop()
            node = await cluster.run(1, cluster.addresses, "1", sales := Sales())
            await sales.sell()
            delete_directory(tmp_path / "1")
            await eventually("it notices", lambda: node.status().directory_lost)
            assert (await cluster.backup()).code == 0
            await cluster.restore(sales := Sales())
            assert await sales.get() == 22

    run(scenario())


def test_backup_after_deletion_of_all_directories(tmp_path):
    async def scenario():
        async with Cluster(tmp_path) as cluster:
            content = await fill(cluster)
            for id in cluster.nodes:
                delete_directory(tmp_path / str(id))
            await eventually(
                "all notice", lambda: all(n.status().directory_lost for n in cluster.nodes.values())
            )
            assert (await cluster.backup()).code == 0
            assert await cluster.restored() == content

    run(scenario())


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_cluster_continues_without_a_deleted_leader(tmp_path, transport):
    async def scenario():
        async with Cluster(tmp_path, transport=transport) as cluster:
            id = cluster.nodes[1].status().leader
            async with Client(cluster.addresses, objects=[kv := Dict(str)], settings=SETTINGS):
                await kv.put("before", "value")
                delete_directory(tmp_path / str(id))
                other = cluster.nodes[id % 3 + 1]
                await eventually(
                    "others know", lambda: any("deleted" in str(p.refused) for p in other.status().peers)
                )
                assert await kv.get("before") == "value"
                await kv.put("after", "value")
            assert (await cluster.backup()).err == ""
            assert "after" in await cluster.restored()

    run(scenario())


def test_repairs_do_not_count_as_deletion(tmp_path):
    async def scenario():
        async with Cluster(tmp_path, 1) as cluster:
            await fill(cluster)
            await cluster.nodes[1].snapshot()
            directory = tmp_path / "1"
            min(directory.glob("*.snapshot")).unlink()
            (directory / "LOCK").unlink()
            sealed = sorted(directory.glob("*.log"))[-2]
            shutil.copy(sealed, tmp_path / "copy").rename(sealed)
            await cluster.put("new segment", "x" * 20_000)
            assert not cluster.nodes[1].status().directory_lost

    run(scenario())
