"""The ways in which a new release reaches a simulated cluster.

Each takes the sources of the releases, and returns "kept", "refused" or "detected". It fails if a node
answers with another state than the acknowledged one.
"""

from contextlib import suppress
from dataclasses import replace
from functools import cache, wraps

from tests.classes.upgrades.edits import objects_of
from totora import ConfigurationError, Settings, SnapshotFailed, Unavailable
from totora.machines import Objects
from totora.offline.backup import BackupWriter
from totora.offline.download import back_up
from totora.sim import World
from totora.sim.env.disk import MemoryDisk
from totora.sim.env.gate import Gate

WINDOW_S = 10
"""The time that the guide gives for the window before a crash, and for the detection of a difference."""

SETTINGS = Settings(segment_bytes=64 << 10, heartbeat_s=0.5, election_min_s=2, election_max_s=3)


class Deployment:
    """Three hosts, each of which can run any release."""

    def __init__(self, disks=(), *, seed=1, settings=SETTINGS):
        self.world = World(seed, settings=settings)
        self.hosts = self.world.hosts
        self.objects = {}
        for host, disk in zip(self.hosts.values(), disks, strict=False):
            host.disk = disk.copy()

    async def start(self, source, *ids, hold=False):
        self.world.settings = replace(self.world.settings, hold=hold)
        for id in ids:
            await self.hosts[id].stop()
            self.objects[id] = objects_of(source)
            machine = Objects(self.objects[id])
            self.world.machine = lambda machine=machine: machine
            machine.bind(await self.hosts[id].start())

    async def work(self, name):
        """Send each command through node 1. Returns the acknowledged state."""
        await self.world.elected()
        bookings, flags, *_ = self.objects[1]
        await bookings.hold(f"party of {name}", 8)
        await bookings.hold(name, 2)
        await bookings.rank(name)
        await bookings.move(source=name, target="lobby")
        await flags.put("workers", "5")
        return await self.view(1)

    async def view(self, id):
        bookings, flags, *_ = self.objects[id]
        for _ in range(WINDOW_S):
            with suppress(Unavailable):
                return await bookings.view(), await flags.get("workers")
            await self.world.sleep(1)
        raise AssertionError(f"node {id} does not answer: {self.hosts[id].running.status()}")

    def statuses(self):
        return [host.running.status() for host in self.hosts.values() if host.up]

    async def kept(self, acknowledged):
        """All nodes answer with this state, and no alarm follows later commands."""
        for status in reversed(self.statuses()):
            assert await self.view(status.id) == acknowledged
        await self.objects[1][0].hold("later", 3)
        await self.world.sleep(WINDOW_S)
        assert not any(status.diverged for status in self.statuses()), self.statuses()
        assert len({await self.view(status.id) for status in self.statuses()}) == 1
        return "kept"

    async def backup(self):
        """A disk with a backup of node 1."""
        folder = MemoryDisk()
        await self.hosts[3].stop()
        ports = self.hosts[3]._ports(Gate())
        await back_up([self.world.addresses[1]], ports, lambda it: BackupWriter(folder, "backup", it), 30)
        return folder

    async def restored_disk(self):
        from totora.offline.backup import open_backup
        from totora.offline.restoring import plan, restore

        disk = MemoryDisk()
        with open_backup(await self.backup(), "backup") as backup:
            restore(backup, plan(backup, 1), disk, self.world.fork(), SETTINGS.segment_bytes, 10**18)
        return disk


@cache
def history(releases, ending, execute_on=None):
    """The disks of a cluster that ran these releases, and its acknowledged state."""
    cluster = Deployment(settings=replace(SETTINGS, execute_on=execute_on))

    async def scenario(world):
        await cluster.start(releases[0], 1, 2, 3)
        await cluster.work("Ann")
        if ending == "missed":
            await cluster.hosts[3].stop()
        for source in releases[1:]:
            await cluster.start(source, *(status.id for status in cluster.statuses()))
            await world.sleep(WINDOW_S)
        acknowledged = await cluster.work("Bob")
        if ending == "backup":
            return [await cluster.restored_disk()], acknowledged
        if ending == "kill":
            await world.sleep(WINDOW_S)
            for host in cluster.hosts.values():
                host.kill()
        await world.stop_all()
        return [host.disk.copy() for host in cluster.hosts.values()], acknowledged

    return cluster.world.run(scenario)


def after(ending, *, goes_back=False):
    """Run a scenario on the disks of `history`. goes_back: try the previous release after a refusal."""

    def decorate(scenario):
        @wraps(scenario)
        def run(releases, execute_on=None):
            disks, acknowledged = history(releases[:-1], ending, execute_on)
            cluster = Deployment(disks, settings=replace(SETTINGS, execute_on=execute_on))
            objects_of(releases[-1])  # An invalid program is no refusal.

            async def outcome(world):
                await world.sleep(600)  # The clocks of each world begin at the same time.
                try:
                    return await scenario(cluster, *releases[-2:], acknowledged)
                except ConfigurationError:
                    if goes_back:
                        await cluster.start(releases[-2], 1, 2)
                        assert await cluster.view(1) == acknowledged
                    return "refused"

            return cluster.world.run(outcome)

        return run

    return decorate


async def start_all(cluster, old, new, acknowledged):
    await cluster.start(new, 1, 2, 3)
    return await cluster.kept(acknowledged)


async def start_one(cluster, old, new, acknowledged):
    await cluster.start(new, 1)
    return await cluster.kept(acknowledged)


async def roll(cluster, old, new, acknowledged, *, hold=False):
    await cluster.start(old, 1, 2)
    await cluster.start(new, 3, hold=hold)
    assert await cluster.view(3) == acknowledged
    acknowledged = await cluster.work("Cleo")
    await cluster.world.sleep(WINDOW_S)
    if differing := [status.id for status in cluster.statuses() if status.quarantined]:
        assert differing == [3]
        assert await cluster.view(1) == await cluster.view(2) == acknowledged
        return "detected"
    await cluster.start(new, 2, 1, hold=hold)
    return await cluster.kept(acknowledged)


async def hold_and_go_back(cluster, old, new, acknowledged):
    if (outcome := await roll(cluster, old, new, acknowledged, hold=True)) != "kept":
        return outcome
    await cluster.work("Dana")
    for host in cluster.hosts.values():
        with suppress(SnapshotFailed):  # A removal that is not in force prevents it.
            await host.running.snapshot()
    acknowledged = await cluster.work("Eve")
    for id in (3, 2, 1):
        await cluster.start(old, id)
        assert await cluster.view(id) == acknowledged
    return await cluster.kept(acknowledged)


SITUATIONS = {
    "clean stop": after("stop", goes_back=True)(start_all),
    "`kill -9`": after("kill")(start_all),
    "rolling upgrade": after("stop")(roll),
    "missed release": after("missed")(start_all),
    "restore": after("backup")(start_one),
    "hold, go back": after("stop")(hold_and_go_back),
}
