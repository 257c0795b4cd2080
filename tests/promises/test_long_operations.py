"""An operation that makes progress does not time out, and makes no other one fail.

Each operation runs alone and beside each other one, with the default timeout of its command. `members add`, `snapshot`
and `repair` may stop waiting while their work continues, so the test waits longer for those.

The database is small, but so are its chunks, and the disks or links are so slow that one pass over it takes as long as
with many gigabytes.
"""

import asyncio
import random
from contextlib import suppress
from functools import partial
from itertools import product

import pytest

from tests.machinery import probe
from tests.machinery.marks import marked
from tests.sqlite.existing import select
from totora import OutcomeUnknown, Unavailable, command, config, query
from totora.cli.commands import backup, compare, export
from totora.offline import download
from totora.offline.backup import BackupWriter
from totora.raft.client import leader_requests, one_node
from totora.raft.storage import snapshot_format, snapshots
from totora.raft.storage.segment import opened
from totora.raft.wire.client import Agreement
from totora.sim import World
from totora.sim.env.disk import MemoryDisk
from totora.sim.world import CLIENT_HOST
from totora.sqlite import SqlDatabase
from totora.sqlite.saving import plain_file, reading
from totora.state.stored import saver

pytestmark = pytest.mark.slow

CHUNK_BYTES = 8 << 10
ROWS = 48
"""Each row fills one chunk."""

PASS_S = 75
"""The time to read, write or send the database once. It exceeds all timeouts of a single step, and `PIN_NS`."""

BYTES_PER_S = ROWS * CHUNK_BYTES // PASS_S
HANG_S = 20 * PASS_S
STOP_S = 20
"""The manual allows a stop 2 s for the hand-over and 15 s for a checkpoint."""

LEADER, FOLLOWER, LAGGING, NEW = 1, 2, 3, 4


class Files(SqlDatabase):
    tables = "CREATE TABLE files (id INTEGER PRIMARY KEY, data BLOB)"

    @command
    def add(self, data: bytes) -> None:
        self.db.execute("INSERT INTO files (data) VALUES (?)", (data,))

    @query
    def count(self) -> int:
        return self.db.execute("SELECT count(*) FROM files WHERE length(data)").fetchone()[0]


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    monkeypatch.setattr(config, "CHUNK_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(download, "PIECE_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(reading, "PART_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(saver, "GROUP_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(snapshot_format, "READ_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(snapshots, "STEP_BYTES", CHUNK_BYTES)


def default_timeout_s(cli_command):
    return next(each.default for each in cli_command.params if each.name == "timeout")


class Site:
    """Three members and a spare host. Each operation returns when its work is done, and raises if it has failed."""

    def __init__(self, world, folder, operations):
        self._operations = operations
        self.world, self.hosts, self._folder = world, world.hosts, folder
        self._members = {id: world.addresses[id] for id in (LEADER, FOLLOWER, LAGGING)}

    async def fill(self):
        """Write the rows, and compact the logs. For a download, one member is down meanwhile."""
        for id in self._members:
            await self.hosts[id].start()
        await (await self.world.elected()).running.transfer(LEADER)
        if "download" in self._operations:
            await self.hosts[LAGGING].stop()
        chance = random.Random(1)
        for _ in range(ROWS):
            await self.hosts[LEADER].machine.add(chance.randbytes(CHUNK_BYTES))
        for _ in range(2):
            await self.hosts[LEADER].machine.add(b"")
            await self.world.sleep(1)
            for host in self._running():
                await host.running.snapshot()

    def slow_down(self, what, monkeypatch):
        """what: `disks` slows the files of snapshots, `rows` the reading of the database, and `links` the network."""
        if what == "disks":
            for host in self.hosts.values():
                host.snapshot_bytes_per_s = BYTES_PER_S
            for host in self._running():
                probe.replica(host.running).context.keeper.bytes_per_s = BYTES_PER_S
        elif what == "rows":
            next_group = saver.StoredSaver._next_group

            def read_slowly(own, pieces):
                own._state.thread.spend(PASS_S * 10**9 // ROWS)
                return next_group(own, pieces)

            monkeypatch.setattr(saver.StoredSaver, "_next_group", read_slowly)
        else:
            names = [CLIENT_HOST, *(host.name for host in self.hosts.values())]
            for source, target in product(names, names):
                self.world.network.set_distance(source, target, 1_000_000, BYTES_PER_S)

    async def keep_writing(self):
        """Change the state now and then, so that no saved state can be reused."""
        while True:
            with suppress(Unavailable, OutcomeUnknown):
                await self.hosts[FOLLOWER].machine.add(b"")
            await self.world.sleep(10)

    def events(self, name):
        return [fields for _, _, event, fields in self.world.log if event == name]

    def _running(self):
        return [host for host in self.hosts.values() if host.up]

    def _ports(self):
        return self.world.client_ports(self.world.fork())

    def _deadline_ns(self, timeout_s):
        return self.world.loop.now_ns + round(timeout_s * 1e9)

    async def _has_rows(self, id):
        assert await self.hosts[id].machine.count.using(timeout_s=HANG_S)() == ROWS

    async def _copy(self, cli_command):
        disk, sources = MemoryDisk(), []

        def begin(details):
            assert details.node_id not in sources, "a copy from a node never has to begin again"
            sources.append(details.node_id)
            return BackupWriter(disk, "backup", details)

        addresses, timeout_s = list(self._members.values()), default_timeout_s(cli_command)
        contents = await download.back_up(addresses, self._ports(), begin, timeout_s, needs=Agreement.HALTED)
        assert len(sources) == 1 or self.events("stopped"), "only a stop makes it ask another node"
        assert contents.details.checkpoint is not None
        return disk

    # -- the operations

    async def backup(self):
        await self._copy(backup.backup)

    async def export(self):
        disk = await self._copy(export.export)
        copy, plain = self._folder / "backup", self._folder / "plain.db"
        with opened(disk, "backup") as file:
            copy.write_bytes(file.pread(file.size(), 0))
        plain.unlink(missing_ok=True)
        with plain_file.saved_rows(copy) as rows:
            plain_file.write_plain_file(rows, str(plain), lambda size_bytes: None)
        assert select(plain, "SELECT count(*) FROM files WHERE length(data)") == [(ROWS,)]

    async def new_member(self):
        await self.hosts[NEW].start()
        await self.hosts[FOLLOWER].running.members.add(NEW, self.world.addresses[NEW], timeout_s=HANG_S)
        await self._has_rows(NEW)

    async def download(self):
        await self.hosts[LAGGING].start()
        await self._has_rows(LAGGING)
        assert LAGGING in [each["node"] for each in self.events("snapshot_installed")]

    async def snapshot(self):
        await self.hosts[LEADER].machine.add(b"")
        await self.hosts[LEADER].running.snapshot(timeout_s=HANG_S)

    async def comparison(self):
        deadline_ns = self._deadline_ns(default_timeout_s(compare.compare))
        assert await leader_requests.compare(self._ports(), self._members, deadline_ns) is None

    async def repair(self):
        deadline_ns = self._deadline_ns(HANG_S)
        source = LAGGING if "stop" in self._operations else LEADER  # A repair ends with its source.
        await one_node.repair(self._ports(), self._members[FOLLOWER], source, deadline_ns)
        await self._has_rows(FOLLOWER)

    async def stop(self):
        began_ns = self.world.loop.now_ns
        await self.hosts[LEADER].stop()
        assert self.world.loop.now_ns - began_ns <= STOP_S * 1e9
        await self.hosts[LEADER].start()


@pytest.fixture(params=["disks", "rows", "links"])
def run(request, tmp_path, monkeypatch):
    """A function that begins operations one after the other, `apart_s` apart, and waits for all."""

    async def scenario(operations, apart_s, is_idle, world):
        site = Site(world, tmp_path, operations)
        await site.fill()
        world.log.clear()
        site.slow_down(request.param, monkeypatch)

        async def carry_out(position, name):
            await world.sleep(position * apart_s)
            await getattr(site, name)()

        writing = asyncio.ensure_future(world.sleep(0) if is_idle else site.keep_writing())
        await asyncio.gather(*(carry_out(*each) for each in enumerate(operations)))
        writing.cancel()
        assert site.events("snapshot_failed") == site.events("snapshot_not_kept") == []
        # A save may still be reading rows. Only a stop closes its cursor, which must not be left to another thread.
        await world.stop_all()

    def run(*operations, apart_s=PASS_S / 2, is_idle=False):
        world = World(1, joiners=1, machine=Files, limit_s=2 * HANG_S)
        world.run(partial(scenario, operations, apart_s, is_idle))

    return run


OPERATIONS = "backup", "export", "new_member", "download", "snapshot", "comparison", "repair", "stop"
ONE_AT_A_TIME = "new_member", "download", "repair", "stop"
IMPOSSIBLE = {
    *((name, name) for name in ONE_AT_A_TIME),
    ("comparison", "download"),  # A comparison is refused while a member is down.
    ("snapshot", "stop"),  # A node does not finish its snapshot before it stops.
}
PAIRS = [pair for pair in product(OPERATIONS, repeat=2) if pair not in IMPOSSIBLE]


@pytest.mark.parametrize("operation", OPERATIONS)
def test_operation_ends(run, operation):
    run(operation)


def case_of(pair):
    """The whole table takes about a quarter of an hour, so most pairs run only before a release."""
    is_frequent = pair[0] == "backup" and pair[1] not in ("export", "repair")
    return pytest.param(pair, id="-".join(pair), marks=[] if is_frequent else [pytest.mark.release])


@pytest.mark.parametrize("pair", list(map(case_of, PAIRS)))
def test_operations_end_beside_each_other(run, pair):
    run(*pair)


@pytest.mark.parametrize("apart_s", marked([65, 50, 20, 0], release_from=1))
@pytest.mark.parametrize("is_idle", marked([False, True], release_from=1))
def test_three_backups_overlap(run, is_idle, apart_s):
    """After 65 s, a backup still copies the snapshot, and its node has kept its checkpoint for longer than `PIN_NS`."""
    run("backup", "backup", "backup", apart_s=apart_s, is_idle=is_idle)
