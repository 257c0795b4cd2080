"""A data directory without entries has no data, so no program that was started on it restricts the next one."""

import pytest

from tests.classes.upgrades.deployment import SETTINGS
from tests.classes.upgrades.edits import objects_of
from tests.released.logs.stored_log import StoredLog
from totora import ConfigurationError, RaftError
from totora.machines import Objects
from totora.sim import Host, World

PROGRAM = """
from totora import Baseline, Replicated, Since, Transactional, command, migration
from totora.objects import Counter, Dict, Queue

class Site(Transactional):
    count: int = 0

    @command
    def add(self, amount: int) -> int:
        self.count += amount
        return self.count

def objects():
    return [Site(), Queue(str, "mails"), Dict(int, "limits"), Counter("visits")]
"""

MISTAKES = {
    "without the queue": ('Queue(str, "mails"), ', ""),
    "another type of values": ("Dict(int", "Dict(str"),
    "another parameter": ("amount: int", "amount: str"),
    "another object": ('"visits"', '"clicks"'),
    "a later version": ("[Site(), ", "[Site(), Baseline(3), "),
    "a plain class": ("(Transactional)", "(Replicated)"),
}


async def start(host, source):
    objects = objects_of(source)
    machine = Objects(objects)
    host.world.machine = lambda: machine
    machine.bind(await host.start())
    return objects[0]


@pytest.mark.parametrize("mistake", MISTAKES)
def test_host_that_was_started_with_a_wrong_release_joins_with_the_right_one(mistake):
    wrong = PROGRAM.replace(*MISTAKES[mistake])

    async def scenario(world):
        site = await start(world.hosts[1], PROGRAM)
        await world.elected()
        await site.add(1)
        world.addresses[2] = "host-2", world.addresses[1][1]
        host = world.hosts[2] = Host(world, 2)
        await start(host, wrong)
        await host.stop()

        site = await start(host, PROGRAM)
        await world.hosts[1].running.members.add(2, host.address)
        assert await site.add(1) == 2

        await host.stop()
        with pytest.raises(ConfigurationError, match="another type"):
            await start(host, PROGRAM.replace(*MISTAKES["another parameter"]))

    World(1, size=1, settings=SETTINGS).run(scenario)


@pytest.mark.release
@pytest.mark.parametrize("mistakes", [1, 2])
def test_host_whose_first_snapshot_refuses_its_release_joins_with_the_right_one(mistakes):
    """That snapshot is older than the catalog of the log, which would otherwise overrule the directory."""
    padding = "    @command\n    def pad(self, text: str) -> None: ...\n\n"
    right = PROGRAM.replace("    @command", padding + "    @command")
    wrong = right.replace("count: int = 0", "count: str = ''").replace(*MISTAKES["another parameter"])

    async def scenario(world):
        member = world.hosts[1]
        if log.is_recording:
            site = await start(member, right)
            await world.elected()
            await site.add(1)
            for _ in range(4):  # A snapshot removes only whole segments.
                await site.pad("x" * (SETTINGS.segment_bytes // 2))
                await member.running.snapshot()
            await member.stop()
        log.load(world, "only a snapshot")
        await start(member, right)
        await world.until(lambda: "catalog_stored" in str(world.log))

        world.addresses[2] = "host-2", world.addresses[1][1]
        host = world.hosts[2] = Host(world, 2)
        host.fail_next("no operation")  # Otherwise the simulation would end at the refusal.
        await start(host, wrong)
        await member.running.members.add(2, host.address, voter=False)
        await world.until(lambda: not host.up)
        await host.stop()
        if mistakes == 2:
            with pytest.raises(ConfigurationError, match="another type"):
                await start(host, wrong)

        site = await start(host, right)
        assert await site.add(1) == 2

    with StoredLog("LOGGED_CATALOG") as log:
        World(1, size=1, settings=SETTINGS).run(scenario)


def plain_release(migration=None, more="", second=None):
    """migration, second: the names of the methods."""
    source = PROGRAM.replace("(Transactional)", "(Replicated)").replace("[Site(), ", f"[Site(), {more}")
    for name in filter(None, (migration, second)):
        method = f"    @migration(2)\n    def {name}(self) -> None:\n        self.count *= 100\n\n"
        source = source.replace("    @command", method + "    @command")
    return source


BASELINE = "Baseline(2), "
JOINS = {
    "another migration": (plain_release("first"), plain_release("merged")),
    "one under a baseline": (plain_release(more=BASELINE), plain_release("merged", BASELINE)),
    "a lacked one": (plain_release("first", second="second"), plain_release("first")),
}
"""The release of the cluster, and a wrong one."""


@pytest.mark.release
@pytest.mark.parametrize("case", JOINS)
def test_host_with_other_migrations_than_have_run_does_not_join_plain_classes(case):
    right, wrong = JOINS[case]

    async def scenario(world):
        member = world.hosts[1]
        for source in plain_release("first") if BASELINE in right else right, right:
            await member.stop()
            site = await start(member, source)
            await world.elected()
            await site.add(1)
        world.addresses[2] = "host-2", world.addresses[1][1]
        host = world.hosts[2] = Host(world, 2)
        await start(host, wrong)
        with pytest.raises(RaftError):
            await member.running.members.add(2, host.address)
        assert "has other migrations up to version 2" in str(world.log)
        assert host.running.status().last_index == 0
        await host.stop()

        site = await start(host, right)
        await member.running.members.add(2, host.address)
        assert await site.add(1) == 3

    World(1, size=1, settings=SETTINGS).run(scenario)
