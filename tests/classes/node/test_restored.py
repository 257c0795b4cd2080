"""Tests that a restored cluster does not reuse numbers of the old one: indexes, revisions, fencing tokens and job IDs."""

from __future__ import annotations

import asyncio
import random
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.machinery.backups import NOW_NS, copied, restored
from tests.machinery.nodes import QUICK, running
from tests.released.logs.stored_log import StoredLog
from totora import (
    Address,
    Client,
    Compacted,
    ConfigurationError,
    Node,
    NodeId,
    Replicated,
    Settings,
    command,
    rules,
)
from totora.classes.declaring.listing import Handle
from totora.machines import Objects as Machine
from totora.objects import Dict, Locks, Queue
from totora.offline import restoring
from totora.offline.backup import BackupWriter, open_backup
from totora.offline.download import back_up
from totora.offline.rescue import rescue
from totora.raft.system.disk import RealDisk
from totora.sim import World
from totora.sim.env.disk import MemoryDisk

HOUR_NS = 3_600 * 10**9


@dataclass
class Objects:
    prices: Dict[str] = field(default_factory=lambda: Dict(str, "prices"))
    locks: Locks = field(default_factory=Locks)
    jobs: Queue[str] = field(default_factory=lambda: Queue(str, "jobs"))

    def node(self, id: NodeId, nodes: dict[NodeId, Address], data: Path, *, join: bool = False) -> Node:
        return Node(
            id, nodes, objects=[self.prices, self.locks, self.jobs], data_dir=data, settings=QUICK, join=join
        )

    async def numbers(self) -> tuple[int, int, int]:
        """Return a new revision, fencing token and job ID."""
        async with self.locks.lock("report") as held:
            return await self.prices.put("pear", "new"), held.token, await self.jobs.put("new")


@pytest.mark.slow
def test_numbers_issued_after_backup_are_not_reused(tmp_path: Path) -> None:
    """This also applies to a new member, to a second backup, and to another cluster from the same backup."""

    async def scenario() -> None:
        addresses = free_addresses(2)
        alone = {1: addresses[1]}
        old = Objects()
        async with old.node(1, alone, tmp_path / "old") as node:
            first = await old.prices.put("pear", "first")
            await copied(alone, tmp_path)
            given = max([await old.numbers() for _ in range(3)])
            position = await node.read_index()

        data = restored(tmp_path, 1, addresses[1], "new", NOW_NS)
        new, joined = Objects(), Objects()
        async with AsyncExitStack() as stack:
            node = await stack.enter_async_context(new.node(1, alone, data))
            other = await stack.enter_async_context(joined.node(2, addresses, tmp_path / "joined", join=True))
            await node.members.add(2, addresses[2], timeout_s=30.0)
            for objects in (new, joined):
                with pytest.raises(Compacted):
                    await anext(objects.prices.watch(revision=given[0]))
                assert await objects.prices.put_if("pear", "lost update", given[0]) is None
            for reader in (node, other):
                with pytest.raises(Compacted, match="the cluster was restored from a copy"):
                    await anext(reader.watch(position + 1))
            assert await new.prices.put_if("pear", "known", first)
            later = await new.numbers()
            assert min(later) > position > max(given)
            assert min(await joined.numbers()) > min(later)
            (tmp_path / "backup").unlink()
            await copied(addresses, tmp_path)
            later = await joined.numbers()

        for name, now_ns in (("second", NOW_NS + HOUR_NS), ("third", NOW_NS + 2 * HOUR_NS)):
            data = restored(tmp_path, 1, addresses[1], name, now_ns)
            new = Objects()
            async with new.node(1, alone, data):
                before, later = later, await new.numbers()
                assert min(later) > max(before)

    run(scenario())


@pytest.mark.slow
def test_reader_continues_or_gets_compacted(tmp_path: Path) -> None:
    """A reader that has read only entries of the backup misses nothing. Otherwise, it gets an error and must start again."""

    async def scenario() -> None:
        addresses = free_addresses(1)
        async with running(addresses, tmp_path) as nodes:
            entries = [await nodes[1].propose(f"old {n}") for n in range(3)]
            await copied(addresses, tmp_path)
            lost = [await nodes[1].propose(f"lost {n}") for n in range(3)]
        data = restored(tmp_path, 1, addresses[1], "new", NOW_NS)
        async with Node(1, addresses, entry_type=str, data_dir=data, settings=QUICK) as node:
            added = await node.propose("new")
            going_on = node.watch(entries[-1].index + 1)
            assert await anext(going_on) == added
            assert [entry async for entry in node.entries()] == [*entries, added]
            assert await node.index_range(1, added.index) == [*entries, added]
            for entry in lost[1:]:
                with pytest.raises(Compacted) as raised:
                    await anext(node.watch(entry.index + 1))
                first_index = raised.value.first_index
                assert await anext(node.watch(first_index)) == added
                with pytest.raises(Compacted, match=f"go on from {first_index:,}"):
                    await node.index_range(entry.index + 1, added.index)
                with pytest.raises(Compacted):
                    await anext(node.entries(entry.index + 1))
        async with running(addresses, tmp_path / "another") as nodes:
            with pytest.raises(Compacted, match="or replaced"):
                await asyncio.wait_for(anext(nodes[1].watch(added.index + 1)), 10)

    run(scenario())


@pytest.mark.slow
def test_recovery_skips_numbers_of_lost_members(tmp_path: Path) -> None:
    async def scenario() -> None:
        addresses = free_addresses(1)
        objects = Objects()
        async with objects.node(1, addresses, tmp_path / "node") as node:
            given = await objects.numbers()
            position = await node.read_index()
        rescue(RealDisk(str(tmp_path / "node")), random.Random(1), QUICK.segment_bytes, NOW_NS)
        objects = Objects()
        async with objects.node(1, addresses, tmp_path / "node") as node:
            assert min(await objects.numbers()) > max(*given, position)
            with pytest.raises(Compacted):
                await anext(node.watch(position + 3))

    run(scenario())


@pytest.mark.slow
def test_watcher_detects_restore(tmp_path: Path) -> None:
    async def scenario() -> None:
        addresses = free_addresses(1)
        here, there = Objects(), Objects()
        objects: list[Handle] = [there.prices, there.locks, there.jobs]
        async with AsyncExitStack() as stack:
            async with here.node(1, addresses, tmp_path / "old"):
                await here.prices.put("pear", "old")
                await copied(addresses, tmp_path)
                await stack.enter_async_context(Client(addresses, objects=objects, settings=QUICK))
                changes = there.prices.watch(revision=0)
                assert (await anext(changes)).value == "old"
                waiting = asyncio.ensure_future(anext(changes))
            data = restored(tmp_path, 1, addresses[1], "new", NOW_NS)
            async with Objects().node(1, addresses, data):
                with pytest.raises(
                    ConfigurationError, match="the former one was restored from a copy, or replaced"
                ):
                    await waiting

    run(scenario())


class Document(Replicated):
    """With rules 0, a change of the version in force overwrites this attribute."""

    _version: int

    @command
    def edit(self) -> int:
        self._version += 1
        return self._version


@pytest.mark.parametrize("with_snapshot", [False, True])
def test_copies_have_the_original_state(with_snapshot, tmp_path):
    """The restored and the recovered node continue where the original stopped."""
    nodes = free_addresses(1)

    async def next_result(name):
        document = Document()
        async with Node(1, nodes, objects=[document], data_dir=tmp_path / name, settings=QUICK):
            return await document.edit()

    async def scenario():
        document = Document()
        async with Node(1, nodes, objects=[document], data_dir=tmp_path / "old", settings=QUICK) as node:
            await document.edit()
            if with_snapshot:
                await node.snapshot()
            expected = await document.edit() + 1
            await copied(nodes, tmp_path)
        restored(tmp_path, 1, nodes[1], "new", NOW_NS)
        rescue(RealDisk(str(tmp_path / "old")), random.Random(1), QUICK.segment_bytes, NOW_NS)
        assert [await next_result("new"), await next_result("old")] == [expected] * 2, "restored state"

    run(scenario())


@pytest.mark.parametrize("copy", ["restored", "recovered"])
@pytest.mark.parametrize("stored", ["log", "snapshot"])
@pytest.mark.parametrize(("rule", "last_result"), [("OWN_VERSION_ATTRIBUTE", 3), ("SKIPPED_NUMBERS", 2)])
def test_copies_of_rules_0_and_1_have_the_original_state(rule, last_result, stored, copy):
    """The disk of host 2 keeps the backup."""

    async def start(world):
        machine = Machine([document := Document()])
        world.machine = lambda: machine
        machine.bind(await world.hosts[1].start())
        return document

    async def scenario(world):
        host, segment_bytes = world.hosts[1], world.settings.segment_bytes
        if log.is_recording:
            document = await start(world)
            await document.edit()
            if stored == "snapshot":
                await host.running.snapshot()
            assert await document.edit() == last_result
            writer = partial(BackupWriter, world.hosts[2].disk, "backup")
            await back_up([host.address], world.client_ports(world.fork()), writer, 30)
        log.load(world, f"backup of a {stored}")
        if copy == "restored":
            host.disk = MemoryDisk()
            with open_backup(world.hosts[2].disk, "backup") as backup:
                restoring.restore(
                    backup, restoring.plan(backup, 1), host.disk, world.fork(), segment_bytes, NOW_NS
                )
        else:
            rescue(host.disk, world.fork(), segment_bytes, NOW_NS)
        document = await start(world)
        assert await document.edit() == last_result + 1
        assert host.raft.log.summary.rules >= rules.OLDEST_RULES, "a hold keeps no level below the oldest"

    with StoredLog(rule) as log:
        World(1, size=1, joiners=1, settings=Settings(segment_bytes=64 << 10, hold=True)).run(scenario)
