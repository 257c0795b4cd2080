"""An original remains a member, and the leadership settles, whichever versions of SQLite the members have."""

from contextlib import suppress

import pytest

from tests.machinery.sqlite_versions import NEW, OLD, versioned_start
from tests.sqlite.words import Words, add, lasting_leader, start_all, verified_leader_stays, words
from totora import ChangeFailed, RaftError, Settings, Unavailable
from totora.cli.support.stopping import why_not_stop
from totora.sim import World
from totora.sim.world import SEGMENT_BYTES

pytestmark = pytest.mark.slow

VERSION = "minor() || ''"
NEWEST = NEW + 1


@pytest.fixture
def start(monkeypatch):
    return versioned_start(monkeypatch)


def run(scenario, size=3, joiners=0):
    settings = Settings(heartbeat_s=0.4, segment_bytes=SEGMENT_BYTES)
    World(1, size=size, joiners=joiners, machine=Words, settings=settings, limit_s=300).run(scenario)


def why_not(world, id):
    statuses = {host.id: host.running.status() for host in world.hosts.values() if host.up}
    return why_not_stop(id, statuses, 0)


async def keep_writing(world, pause_s=0.1):
    while True:
        if (leader := world.leader()) is not None:
            with suppress(RaftError):
                await add(leader, VERSION)
        await world.sleep(pause_s)


async def single_node_and_joiner(world, start, minor):
    old, new = await start_all(world, start, (OLD, minor))
    await world.until(world.leader)
    await add(old, VERSION)
    return old, new


@pytest.mark.parametrize("has_writes", [False, True])
def test_single_node_moves_to_another_sqlite_by_the_steps_of_the_refusal(start, has_writes):
    async def scenario(world):
        old, new = await single_node_and_joiner(world, start, NEW)
        writer = world.task(keep_writing(world, 0.1 if has_writes else 200))
        with pytest.raises(ChangeFailed, match=r"add node 2 .* demote node 1 .* remove node 1 .*--can-stop"):
            await old.running.members.replace(1, 2, new.address)
        acknowledged = await words(old)
        await old.running.members.add(2, new.address)
        await old.running.members.demote(1)
        await world.until(lambda: why_not(world, 1) is None)
        await new.running.members.remove(1)
        old.kill()
        await add(new, VERSION)
        rows = await words(new)
        assert rows[: len(acknowledged)] == acknowledged
        assert (rows[0], rows[-1]) == (str(OLD), str(NEW))
        writer.cancel()

    run(scenario, size=1, joiners=1)


def test_single_node_is_replaced_in_one_step_with_the_same_sqlite(start):
    async def scenario(world):
        old, new = await single_node_and_joiner(world, start, OLD)
        writer = world.task(keep_writing(world))
        await old.running.members.replace(1, 2, new.address)
        old.kill()
        await add(new, "'moved'")
        writer.cancel()

    run(scenario, size=1, joiners=1)


def test_demoted_original_stays_while_its_successor_cannot_copy_the_rows(start):
    async def scenario(world):
        old, new = await single_node_and_joiner(world, start, NEW)
        check = new.disk.fault

        def refuse_copies(what, name):
            if what == "pwrite" and "replaced" in str(name):
                raise OSError(28, "No space left on device")
            return check(what, name)

        new.disk.fault = refuse_copies
        await old.running.members.add(2, new.address)
        await old.running.members.demote(1)
        await world.sleep(5)
        assert "verifying its rows with those of this node" in why_not(world, 1).text
        with pytest.raises(ChangeFailed, match="node 1 is still needed"):
            await new.running.members.remove(1)
        await new.running.members.promote(1)
        assert await lasting_leader(world) is old
        assert await words(old) == [str(OLD)]

    run(scenario, size=1, joiners=1)


def test_new_member_with_the_same_sqlite_is_no_original_before_it_has_applied_the_old_entries(start):
    """It would repeat the entries of the former SQLite only after the last original has left."""

    async def scenario(world):
        old, new = world.hosts.values()
        await start(old, OLD)
        await world.until(world.leader)
        await add(old, VERSION)
        await old.stop()
        await start(old, NEW)
        new.machine_delay_ns = 300_000_000, 300_000_000
        await start(new, NEW)
        with suppress(ChangeFailed):
            await old.running.members.replace(1, 2, new.address)
            old.kill()
        assert await words(await lasting_leader(world)) == [str(OLD)]

    run(scenario, size=1, joiners=1)


def test_entry_of_a_removed_member_does_not_count_as_unacknowledged(start):
    async def scenario(world):
        with verified_leader_stays():
            old, *new = await start_all(world, start, (OLD, NEW, NEW))
            assert await lasting_leader(world) is old
            for host in new:
                host._machine_thread.delay_ns = 10**9, 10**9
            await add(old, VERSION)
            for host in old, *new:
                host.kill()
        for host in new:
            await start(host, NEW)
        await world.sleep(8)
        with pytest.raises(Unavailable, match="while node 1 is not connected: start node 1, or "):
            await words(new[0])
        await new[0].running.members.remove(1)
        await world.sleep(8)
        for host in new:
            with pytest.raises(Unavailable, match="no member has the original rows: start this node"):
                await words(host)

    run(scenario)


def test_refusal_names_the_absent_learner_whose_start_ends_it(start):
    """Nobody has applied the last entry, but the voters cannot know that of the learner."""

    async def scenario(world):
        voter, learner = await single_node_and_joiner(world, start, OLD)
        await voter.running.members.add(2, learner.address, voter=False)
        await world.sleep(1)
        await learner.stop()
        voter._machine_thread.delay_ns = 50_000_000, 50_000_000
        index, writer = voter.raft.commit_index, world.task(keep_writing(world))
        await world.until(lambda: voter.raft.commit_index > index, step_s=0.001)
        voter.kill()
        writer.cancel()
        await start(voter, NEW)
        await world.sleep(8)
        with pytest.raises(Unavailable, match="while node 2 is not connected: start node 2, or "):
            await words(voter)
        await start(learner, NEW)
        await world.sleep(8)
        assert (await words(voter))[0] == str(OLD)

    run(scenario, size=1, joiners=1)


def test_sqlite_of_a_verified_majority_leads_before_the_next_write(start):
    async def scenario(world):
        *upgraded, last = await start_all(world, start, [OLD] * 3)
        await (await world.elected()).running.transfer(last.id)
        await add(last, VERSION)
        for host in upgraded:
            await host.stop()
            await start(host, NEW)
            await world.sleep(2)
        leader = await lasting_leader(world)
        assert leader in upgraded
        assert why_not(world, last.id) is None
        await add(leader, VERSION)
        last.kill()
        await world.sleep(3)
        assert await words(leader) == [str(OLD), str(NEW)]

    run(scenario)


def test_oldest_sqlite_keeps_the_leadership_while_unverified_if_none_has_a_majority(start):
    """If it returned the leadership, it would get it again after each comparison that ends between two writes."""

    async def scenario(world):
        oldest, *_ = hosts = await start_all(world, start, (OLD, NEW, NEWEST))
        for host in hosts:
            host._machine_thread.delay_ns = host.machine_delay_ns = 30_000_000, 60_000_000
        await world.elected()
        await world.sleep(2)
        await oldest.stop()
        await world.sleep(3)
        writer = world.task(keep_writing(world))
        await world.sleep(3)
        await start(oldest, OLD)
        await world.until(lambda: oldest.running.status().has_foreign_values, within_s=5)
        await oldest.running.transfer(oldest.id)
        term = oldest.raft.current_term
        assert await lasting_leader(world) is oldest
        assert oldest.raft.current_term == term
        await add(oldest, VERSION)
        writer.cancel()

    run(scenario)


def test_leadership_settles_while_all_calls_are_refused(start):
    async def scenario(world):
        hosts = await start_all(world, start, [OLD] * 3)
        await add(await world.elected(), VERSION)
        for host in hosts:
            host.lose_power()
            host.machine_files.replace({})
        await start_all(world, start, [NEW] * 3)
        await world.sleep(5)
        with pytest.raises(Unavailable, match="--accept-replay"):
            await words(await lasting_leader(world))

    run(scenario)
