"""A node whose file has failed its check answers no calls while another voter can, and a false alarm stops nothing."""

import asyncio
import errno
from itertools import combinations

import pytest

from tests.sqlite.checked_files import Applied, Recorded, check_file, failing, run, set_aside, write
from totora import Client, Stale, Unavailable
from totora.raft.storage.audit import AuditFile
from totora.sqlite.running import damage

pytestmark = pytest.mark.slow

IDS = 1, 2, 3
SETS = [set(each) for count in IDS for each in combinations(IDS, count)]


@pytest.fixture
def fail_checks(monkeypatch):
    """Give a function that lets the checks of some nodes fail at the same time."""
    # The real sentence names a temporary folder, so `make same-behaviour` would find a difference in each run.
    monkeypatch.setattr(damage.DamageCheck, "_sentence", lambda _, found: f"its file is damaged ({found})")

    async def fail(world, ids):
        with monkeypatch.context() as patch:
            patch.setattr(damage, "_damage_in", lambda *_: "a page is wrong")
            assert all(await asyncio.gather(*(check_file(world, world.hosts[id]) for id in ids)))
        await world.sleep(3)

    return fail


async def start(world):
    """Start a cluster with one row, in which node 1 leads."""
    await world.start_all()
    leader = await world.elected()
    await write(leader, "bob")
    if leader.id != 1:
        await leader.running.transfer(1)
    await world.sleep(1)


async def refusing(world, ids=IDS):
    found = set()
    for id in ids:
        host = world.hosts[id]
        try:
            if isinstance(host.machine, Recorded):
                assert await host.machine.count.using(read=Stale(60))("bob") == 1
            else:
                assert await host.running.query("bob", read=Stale(60)) == 1
        except Unavailable as error:
            assert f"node {id} has data that failed its check" in str(error)  # noqa: PT017
            found.add(id)
    return found


@pytest.mark.parametrize("machine", [Applied, Recorded])
@pytest.mark.parametrize("failed", SETS, ids=str)
def test_failed_nodes_refuse_unless_all_have_failed(machine, failed, fail_checks):
    expected = set() if len(failed) == len(IDS) else failed

    async def scenario(world):
        await start(world)
        await fail_checks(world, failed)
        for name in "before a restart", "after it":
            assert await refusing(world) == expected
            leader = await world.elected()
            assert leader.id not in expected
            await write(leader, name)
            await world.stop_all()
            await world.start_all()
            await world.sleep(5)
        assert (set(failing(world)), set_aside(world)) == (failed, [])
        for id in failed:
            assert await check_file(world, world.hosts[id]) is None
        await world.sleep(1)
        assert await refusing(world) == set()

    run(machine, scenario)


@pytest.mark.parametrize("rounds", [[{1}], [{1, 2, 3}], [{1}, {2}, {3}], [{3}, {1, 2}]], ids=str)
def test_no_call_of_a_client_fails(rounds, fail_checks):
    async def scenario(world):
        async def call(items):
            count = 1
            while not is_over:
                count += 1
                assert await items.add(str(count)) == count
                assert await items.count(str(count)) == 1
                await world.sleep(0.1)

        await start(world)
        is_over = False
        async with Client(
            world.nodes, machine=(items := Recorded()), ports=lambda: world.client_ports(world.fork())
        ):
            calls = asyncio.create_task(call(items))
            for ids in rounds:
                await fail_checks(world, ids)
            is_over = True
            await calls

    run(Recorded, scenario)


def test_failed_nodes_serve_while_the_sound_one_is_away(fail_checks):
    async def scenario(world):
        await start(world)
        await fail_checks(world, {1, 2})
        world.hosts[3].kill()
        await world.sleep(10)
        assert await refusing(world, {1, 2}) == set()
        await write(await world.elected(), "meanwhile")
        await world.hosts[3].start()
        await world.sleep(5)
        assert await refusing(world) == {1, 2}

    run(Recorded, scenario)


def test_restart_opens_no_gap_and_a_rebuild_ends_the_refusal(fail_checks):
    async def scenario(world):
        await start(world)
        await fail_checks(world, {2})
        host = world.hosts[2]
        host.kill()
        await host.start()
        for _ in range(40):
            assert await refusing(world, {2}) == {2}
            await world.sleep(0.03)
        await host.stop()
        host.machine_files.replace({})
        await host.start()
        assert host.running.status().unusable is None

    run(Recorded, scenario)


def test_single_node_goes_on(fail_checks):
    async def scenario(world):
        await start(world)
        await fail_checks(world, {1})
        assert await write(world.hosts[1], "eve") == 2

    run(Recorded, scenario, size=1)


def test_node_refuses_although_it_cannot_record_the_failure(fail_checks, monkeypatch):
    def update(*_, **__):
        raise OSError(errno.ENOSPC, "No space left on device")

    async def scenario(world):
        await start(world)
        with monkeypatch.context() as patch:
            patch.setattr(AuditFile, "update", update)
            await fail_checks(world, {1})
            assert await refusing(world) == {1}
            assert await write(await world.elected(), "eve") == 2
            await world.hosts[1].stop()
        await world.hosts[1].start()
        await world.sleep(3)
        assert await refusing(world) == {1}
        await world.hosts[1].running.repair(2)
        await world.hosts[1].stop()
        await world.hosts[1].start()
        await world.sleep(3)
        assert await refusing(world) == set()

    run(Recorded, scenario)
