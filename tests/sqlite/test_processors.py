"""Nodes with different processors keep the acknowledged values, and can still be deployed.

Here the function `minor()` has another result on each kind of processor, while the version of SQLite is the same.
"""

import asyncio
import platform

import pytest

from tests.machinery.sqlite_versions import NEW, OLD, versioned_start
from tests.sqlite.words import Words, add, words
from totora import Unavailable
from totora.cli.support.stopping import why_not_stop
from totora.raft.client.diagnosis import diagnose
from totora.reasons import Reason
from totora.sim import World
from totora.state.replica.repairing.replaced import ReplacedStates

pytestmark = pytest.mark.slow

X86, ARM = "x86_64", "aarch64"


@pytest.fixture
def start(monkeypatch):
    start_host = versioned_start(monkeypatch)

    async def start(host, processor, version="3.40.0"):
        with monkeypatch.context() as patch:
            patch.setattr(platform, "machine", lambda: processor)
            await start_host(host, NEW if processor == ARM else OLD, version)

    return start


async def led_by_first(world, start, *processors):
    for host, processor in zip(world.hosts.values(), processors, strict=True):
        await start(host, processor)
    if (leader := await world.elected()).id != 1:
        await world.sleep(1)
        await leader.running.transfer(1)
    return world.hosts.values()


def logged(world, event):
    return [fields for _, _, each, fields in world.log if each == event]


def statuses(world):
    return {id: host.running.status() for id, host in world.hosts.items()}


@pytest.mark.parametrize("second", [X86, ARM])
@pytest.mark.parametrize("when", ["at the start of a term", "before followers restart"])
def test_acknowledged_value_stays_whichever_kind_has_the_majority(start, second, when):
    async def scenario(world):
        leader, *followers = await led_by_first(world, start, X86, second, ARM)
        if when == "before followers restart":
            await world.sleep(2)
            for host in followers:
                host._machine_thread.stall()
        await add(leader, "minor() || ''")
        if when == "before followers restart":
            for host, processor in zip(followers, (second, ARM), strict=True):
                host.kill()
                await start(host, processor)
        await world.sleep(20)
        assert [await words(host) for host in world.hosts.values()] == [[str(OLD)]] * 3
        assert diagnose(statuses(world)) == []

    World(1, machine=Words).run(scenario)


@pytest.mark.parametrize(
    ("one", "other", "count"),
    [(X86, ARM, 1), (X86, "AMD64", 0), ("arm64", ARM, 0), ("", ARM, 0), (ARM, "", 0)],
)
def test_only_a_known_difference_is_logged(start, one, other, count):
    async def scenario(world):
        await led_by_first(world, start, one, one, other)
        await world.sleep(2)
        warnings = [each["why"] for each in logged(world, "engine_differs") if each["node"] == 3]
        assert sum(f"node 1 is {one}" in why for why in warnings) == count
        assert count or not logged(world, "engine_differs")

    World(1, machine=Words).run(scenario)


@pytest.mark.parametrize("processors", [(X86, ARM, ARM), (X86, X86, ARM)])
def test_mixed_cluster_passes_the_checks_of_a_deploy_under_steady_writes(start, processors):
    async def scenario(world):
        hosts = await led_by_first(world, start, *processors)

        async def write(through):
            while True:
                await add(through, "'a'")
                await world.sleep(0.05)

        for host, processor in zip(hosts, processors, strict=True):
            writer = asyncio.ensure_future(write(world.hosts[host.id % 3 + 1]))
            await world.sleep(2)
            assert [why_not_stop(id, statuses(world), 0) for id in world.hosts] == [None] * 3
            assert diagnose(statuses(world)) == []
            await host.stop()
            await start(host, processor)
            await world.sleep(2)
            assert writer.cancel(), "no write has failed"

    World(1, machine=Words).run(scenario)


def test_known_difference_keeps_the_last_original_from_stopping(start):
    async def scenario(world):
        leader, *followers = await led_by_first(world, start, X86, ARM, ARM)
        for _ in range(2):  # The second difference falls into the pause between two repairs.
            await add(leader, "minor() || ''")
            await world.sleep(15)
        assert all(host.running.status().diverged for host in followers)
        assert why_not_stop(1, statuses(world), 0).means(Reason.LAST_ORIGINAL)

    World(1, machine=Words).run(scenario)


@pytest.mark.parametrize("former_leader", ["stays", "crashes", "freezes"])
def test_node_with_a_known_difference_copies_before_it_writes_as_the_leader(start, former_leader):
    async def scenario(world):
        leader, same, other = await led_by_first(world, start, X86, X86, ARM)
        for _ in range(2):  # The second difference falls into the pause between two repairs.
            await add(leader, "minor() || ''")
            await world.sleep(12)
        assert other.running.status().diverged
        await leader.running.transfer(other.id)
        if former_leader == "crashes":
            leader.kill()
        elif former_leader == "freezes":
            leader.pause()
        await add(other, "'a'")
        await world.until(lambda: not other.running.status().diverged, within_s=120, step_s=1)
        assert await words(other) == await words(same) == [str(OLD), str(OLD), "a"]

    World(1, machine=Words).run(scenario)


def test_new_leader_tries_a_copy_again_that_has_failed_before_its_election(start, monkeypatch):
    async def scenario(world):
        leader, same, other = await led_by_first(world, start, X86, X86, ARM)
        with monkeypatch.context() as patch:
            patch.setattr(ReplacedStates, "make_room", lambda _, done, **__: done("there is no room"))
            await add(leader, "minor() || ''")
            await world.sleep(30)
        assert other.running.status().diverged
        await leader.running.transfer(other.id)
        await add(other, "'a'")
        assert await words(other) == await words(same) == [str(OLD), "a"]

    World(1, machine=Words).run(scenario)


def test_another_processor_does_not_hide_another_sqlite(start):
    async def scenario(world):
        leader, *followers = await led_by_first(world, start, X86, ARM, ARM)
        await add(leader, "'a'")
        for host in followers:
            await host.stop()
            await start(host, ARM, "3.54.0")
        await add(leader, "'b'")
        for host in followers:
            with pytest.raises(Unavailable, match="not verified"):
                await words(host)
        assert why_not_stop(1, statuses(world), 0) is not None

    World(1, machine=Words).run(scenario)


def test_first_start_on_another_processor_takes_a_snapshot(start):
    async def scenario(world):
        host = world.hosts[1]
        for processor, count in ("", 0), (X86, 0), (ARM, 1), (ARM, 1):
            await start(host, processor)
            await add(host, "'a'")
            await world.sleep(3)
            assert len(logged(world, "snapshotted")) == count
            await host.stop()

    World(1, size=1, machine=Words).run(scenario)
