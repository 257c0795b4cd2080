"""Tests of priorities: the member with the highest priority leads while it can, in random runs with all faults
and after a restart.
"""

import pytest

from tests.machinery.marks import marked
from totora.config import Settings
from totora.sim.simulation import Plan, Simulation
from totora.sim.world import World

pytestmark = pytest.mark.slow

TCP = Settings(segment_bytes=64 << 10)
UDP = Settings(segment_bytes=64 << 10, transport="udp")


@pytest.mark.parametrize("settings", [TCP, UDP], ids=["tcp", "udp"])
def test_preferred_member_takes_over_again_after_a_restart(settings: Settings) -> None:
    async def scenario(world: World) -> None:
        world.hosts[2].priority = 7
        await world.start_all()
        await world.until(lambda: world.hosts[2].role == "leader")
        await world.hosts[2].stop()
        await world.until(lambda: world.leader() not in (None, world.hosts[2]))
        await world.hosts[1].running.propose("meanwhile")
        await world.hosts[2].start()
        await world.until(lambda: world.hosts[2].role == "leader")
        read = [entry.value async for entry in world.hosts[2].running.entries()]
        assert read == ["meanwhile"]
        await world.stop_all()

    World(1, settings=settings).run(scenario)


@pytest.mark.parametrize("seed", marked(range(8), release_from=1))
@pytest.mark.parametrize("workload", ["log", "kv"])
def test_random_runs_with_preferred_members_break_nothing(workload: str, seed: int) -> None:
    """Members with higher ids have higher priorities."""
    simulation = Simulation(Plan(seed=seed, seconds=30, workload=workload))  # type: ignore[arg-type]
    for host in simulation.world.hosts.values():
        host.priority = host.id
    report = simulation.run()
    assert report.violation is None, report.violation
