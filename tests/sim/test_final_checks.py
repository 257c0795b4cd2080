"""Tests of the checks at the end of a random run."""

import pytest

from totora.sim import Plan, Simulation
from totora.sim.workloads.log import LogWorkload

pytestmark = pytest.mark.slow


class LateClients(LogWorkload):
    """Requests are still queued when the final checks begin."""

    def farewell(self, id):
        self.world.task(self.append(id))
        return super().farewell(id)

    async def append(self, id):
        for number in range(50):
            await self.world.hosts[id].running.propose(f"late {id} {number}")


def test_final_checks_wait_for_a_growing_log():
    report = Simulation(Plan(seed=1, seconds=1, size=3, faults=()), workload=LateClients).run()
    assert report.violation is None
    assert report.committed > 150
