"""A restored backup is never served without the migrations of its program, even under a hold."""

import asyncio
from contextlib import suppress
from itertools import count

import pytest

from totora import Client, ConfigurationError, RaftError, Settings, SqliteMachine, command, query
from totora.offline.backup import BackupWriter, open_backup
from totora.offline.download import back_up
from totora.offline.restoring import plan, restore
from totora.sim import World
from totora.sim.env.clock import EPOCH_NS
from totora.sim.env.disk import MemoryDisk

pytestmark = pytest.mark.slow

TABLES = "CREATE TABLE bookings (seat, price)"
NEEDED = {2: "CREATE UNIQUE INDEX seats ON bookings (seat); UPDATE bookings SET price = price * 100"}
LATER = NEEDED | {3: "UPDATE bookings SET price = price + 1"}
BOOK = "INSERT OR IGNORE INTO bookings VALUES ('A1', 12)"
PRICES = "SELECT price FROM bookings"


class WithMethods(SqliteMachine):
    tables = TABLES

    @command
    def write(self, sql: str) -> None:
        self.db.execute(sql)

    @query
    def read(self, sql: str) -> list[int]:
        return [value for (value,) in self.db.execute(sql)]


class WithApply(SqliteMachine):
    tables = TABLES

    def apply(self, sql: str) -> None:
        self.db.execute(sql)

    def query(self, sql: str) -> list[int]:
        return [value for (value,) in self.db.execute(sql)]


class Site:
    """One simulated node under a hold."""

    def __init__(self, world, kind):
        self.world, self.host, self._kind = world, world.hosts[1], kind

    def install(self, migrations):
        self.world.machine = type("Shop", (self._kind,), {"migrations": migrations})

    async def start(self, migrations):
        if self.host.up:
            await self.host.stop()
        self.install(migrations)
        await self.host.start()

    async def write(self, sql):
        await (self.host.machine.write if self._kind is WithMethods else self.host.running.apply)(sql)

    async def prices(self):
        return await (self.host.machine.read if self._kind is WithMethods else self.host.running.query)(
            PRICES
        )

    async def finalize(self):
        ports = self.world.client_ports(self.world.fork())
        async with Client(self.world.nodes, machine=self.world.machine(), ports=lambda: ports) as client:
            await client.finalize()

    async def back_up(self):
        self._folder, ports = MemoryDisk(), self.world.client_ports(self.world.fork())
        await back_up([self.host.address], ports, lambda it: BackupWriter(self._folder, "backup", it), 30)

    async def restore(self, index=None):
        await self.host.stop()
        self.host.wipe()
        with open_backup(self._folder, "backup") as backup:
            restore(
                backup, plan(backup, 1, None, index), self.host.disk, self.world.fork(), 1 << 16, EPOCH_NS
            )


@pytest.fixture(params=[WithMethods, WithApply])
def play(request):
    """Run a scenario that begins with one booking, from before all migrations."""

    def run(scenario):
        async def main(world):
            site = Site(world, request.param)
            await site.start({})
            await site.write(BOOK)
            return await scenario(site)

        return World(1, size=1, settings=Settings(hold=True, segment_bytes=1 << 16), limit_s=600).run(main)

    return run


@pytest.mark.parametrize("has_rows", [True, False], ids=["saved rows", "only the log"])
def test_first_calls_wait_for_the_migration_and_a_later_one_is_held(play, has_rows):
    @play
    async def _(site):
        index = await site.host.running.read_index()
        await site.write("DELETE FROM bookings WHERE seat = 'none'")
        await site.back_up()
        await site.restore(None if has_rows else index)
        await site.start(NEEDED)
        assert await asyncio.gather(site.prices(), site.write(BOOK)) == [[1200], None]
        await site.start(LATER)
        await site.world.sleep(10)
        assert await site.prices() == [1200]
        await site.finalize()
        assert await site.prices() == [1201]


def test_crash_at_any_step_of_the_first_start_does_not_bring_the_hold_back(play):
    async def crashes_after(effects, site):
        await site.back_up()
        await site.restore()
        site.install(NEEDED)
        starting = asyncio.ensure_future(site.host.start())
        await asyncio.sleep(0)
        assert not site.host.gate.effects, "the new process has done nothing yet"
        site.host.gate.crash_after = effects
        await site.world.sleep(5)
        starting.cancel()
        with suppress(asyncio.CancelledError, RaftError):
            await starting
        has_crashed = site.host.gate.crashed
        site.host.cancel_crashes()
        await site.start(NEEDED)
        await site.write(BOOK)
        assert await site.prices() == [1200], f"after {effects} effects"
        return has_crashed

    for effects in count():
        if not play(lambda site, effects=effects: crashes_after(effects, site)):
            break
    assert effects > 5, (
        "the crashes lie before and after the writes of the identity, the term and the version"
    )


@pytest.mark.parametrize("has_failed_before", [False, True])
def test_failed_migration_stops_the_node_until_the_former_release_has_corrected_the_rows(
    play, has_failed_before
):
    @play
    async def _(site):
        await site.write(BOOK)
        if has_failed_before:
            await site.start(NEEDED)
            await site.prices()
            with pytest.raises(ConfigurationError, match="UNIQUE"):
                await site.finalize()
        await site.back_up()
        await site.restore()
        for _ in range(2):
            await site.start(NEEDED)
            site.host._may_fail = True
            node = site.host.running
            with pytest.raises(RaftError):
                await site.prices()
            assert "migrations[2] has failed" in str(await node.stopped())
        await site.start({})
        await site.write("DELETE FROM bookings WHERE rowid = 2")
        await site.start(NEEDED)
        await site.world.sleep(10)
        assert await site.prices() == [12], "the cluster has served, so this is an ordinary deploy"
