"""The faults that leave a node or a connection partly working, and the check that all else advances."""

import random

import pytest

from totora.sim.env.clock import S
from totora.sim.faults import FAULTS, Fault, Injector
from totora.sim.simulation import WORKLOADS, Plan, Simulation
from totora.sim.world import World

pytestmark = pytest.mark.slow

DEGRADED = ("ping-only", "reset-one", "slow-clients", "short-timeouts")


def test_node_without_entries_still_follows_its_leader():
    async def scenario(world):
        await world.start_all()
        leader = await world.elected()
        follower = world.hosts[leader.id % 3 + 1]
        resume = world.network.stall_bulk(follower.name)
        world.network.reset(leader.name, follower.name)  # The fault also applies to new connections.
        await world.sleep(1)
        entry = await leader.running.propose("a")
        await world.sleep(5)
        assert follower.raft.leader_id == leader.id
        assert leader.id in follower.raft.state.linked
        assert follower.raft.log.last_index < entry.index
        resume()
        await world.until(lambda: follower.raft.commit_index >= entry.index, within_s=1)

    World(1).run(scenario)


@pytest.mark.parametrize("seed", range(4))
def test_reset_of_one_connection_replaces_only_that(seed):
    async def scenario(world):
        await world.start_all()
        await world.elected()
        await world.sleep(1)
        writers = set()
        world.network.tap = lambda stream, data: writers.update(
            [stream] * (b"bulk" in data or b"control" in data)
        )
        FAULTS["reset-one"].inject(Injector(world), random.Random(seed))
        await world.sleep(12)
        assert len(writers) == 1

    World(1).run(scenario)


@pytest.mark.parametrize("workload", WORKLOADS)
def test_workload_advances_after_degraded_connections(workload):
    plan = Plan(seed=1, seconds=2, size=3, transport="tcp", workload=workload)
    faults = [Fault(kind, S // 2, S, number) for number, kind in enumerate(DEGRADED)]
    report = Simulation(plan, faults=faults).run()
    assert report.violation is None
    assert report.injected == dict.fromkeys(DEGRADED, 1)


def test_client_that_never_gets_through_is_reported():
    simulation = Simulation(Plan(seed=1, seconds=1, size=1, faults=()))
    simulation.world.network.hold("caller", "host-1")
    simulation.world.network.heal_all = lambda: None
    assert simulation.run().broken == "each client advances"
