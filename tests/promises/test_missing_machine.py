"""A voter without a state machine does no harm to those with one, and a log can still get its first machine."""

import pytest

from tests.promises.shops import PRICE, InMemory, Till, no_machine
from totora import Settings, TransferFailed
from totora.sim import World

pytestmark = pytest.mark.slow

SNAPSHOTS = Settings(segment_bytes=4_096, snapshot_bytes=4_096)
SALES = 30
"""So many commands make several snapshots due."""


async def start(world, *programs):
    tills = [Till(host, program) for host, program in zip(world.hosts.values(), programs, strict=True)]
    for till in tills:
        await till.start()
    await world.sleep(3)
    return tills


def test_voter_keeps_its_log_so_that_a_restart_with_the_machine_corrects_it():
    async def scenario(world):
        first, _, plain = await start(world, InMemory, InMemory, no_machine)
        for _ in range(SALES):
            await first.sell()
        assert "no state machine" in plain.host.running.status().why
        with pytest.raises(TransferFailed, match="its status says why"):
            await first.host.running.transfer(plain.host.id)
        await plain.host.stop()
        await plain.start(InMemory)
        assert await plain.total() == SALES * PRICE
        assert plain.host.running.status().why is None

    World(1, settings=SNAPSHOTS).run(scenario)


def test_priority_does_not_bring_the_leadership_to_such_a_voter():
    async def scenario(world):
        world.hosts[3].priority = 5
        await start(world, InMemory, InMemory, no_machine)
        term = (await world.elected()).raft.current_term
        await world.sleep(20)
        assert world.leader().id != 3
        assert world.leader().raft.current_term == term

    World(1).run(scenario)


def test_its_earlier_snapshots_reach_no_follower():
    async def scenario(world):
        first, absent, plain = await start(world, InMemory, InMemory, no_machine)
        await first.host.running.members.add(3, plain.host.address)
        await first.host.running.transfer(1)
        await absent.host.stop()
        with pytest.MonkeyPatch.context() as patch:
            # Let it compact its log, as it may as a learner, or before it has connected to the others.
            patch.setattr(type(plain.host.raft.state), "lacks_machine", False)
            for _ in range(SALES):
                await first.sell()
        assert plain.host.raft.log.base_index > 0
        await first.host.stop()
        await absent.start()
        await world.sleep(10)
        assert world.leader() is plain.host
        await first.start()
        assert await absent.total(timeout_s=30) == SALES * PRICE

    World(1, size=2, joiners=1, settings=SNAPSHOTS).run(scenario)


def test_one_machine_among_plain_logs_does_not_draw_the_leadership():
    """That host may be the wrong one, and the others must still limit their logs."""

    async def scenario(world):
        first, *_ = await start(world, no_machine, no_machine, InMemory)
        await first.host.running.transfer(1)
        for _ in range(SALES):
            await first.sell()
        await world.sleep(10)
        assert world.leader() is first.host
        assert first.host.raft.log.base_index > 0

    World(1, settings=SNAPSHOTS).run(scenario)


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
def test_absent_plain_log_still_counts_against_one_machine(restarts):
    """As the leader, the host with the machine would compact its log, and the absent node would lose entries."""

    async def scenario(world):
        first, absent, _ = await start(world, no_machine, no_machine, InMemory)
        await first.host.running.transfer(1)
        await absent.host.stop()
        if restarts:
            await first.host.stop()
            await first.start()
            await (await world.elected()).running.transfer(1)
        await world.sleep(5)
        assert world.leader() is first.host
        assert first.host.running.status().why is None

    World(1).run(scenario)


@pytest.mark.parametrize(
    ("first_program", "second_program"), [(no_machine, InMemory), (InMemory, no_machine)]
)
def test_first_of_two_voters_is_the_right_one(first_program, second_program):
    async def scenario(world):
        first, second = await start(world, first_program, second_program)
        await first.sell()
        await first.host.running.members.add(2, second.host.address)
        await world.sleep(5)
        assert world.leader() is first.host
        assert first.host.running.status().why is None
        assert (second.host.running.status().why is not None) == (second_program is no_machine)

    World(1, size=1, joiners=1).run(scenario)


def test_log_shows_that_an_absent_voter_has_a_machine():
    async def scenario(world):
        first, absent, last = await start(world, InMemory, InMemory, InMemory)
        await first.sell()
        await absent.host.stop()
        await last.host.stop()
        await last.start(no_machine)
        await world.sleep(5)
        assert world.leader() is first.host
        assert "no state machine" in last.host.running.status().why

    World(1).run(scenario)


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_log_gets_its_first_machine_and_goes_back(transport):
    async def scenario(world):
        tills = await start(world, no_machine, no_machine, no_machine)
        cents = 0
        for program in InMemory, no_machine:
            for till in tills:
                await till.host.stop()
                await till.start(program)
                await world.sleep(3)
                for each in tills:
                    await each.sell()
                    cents += PRICE
                    assert await each.total() == cents
            assert [till.host.running.status().why for till in tills] == [None] * 3

    World(1, settings=Settings(transport=transport)).run(scenario)
