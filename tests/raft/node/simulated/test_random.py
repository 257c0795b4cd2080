"""Random runs of a cluster with clients, all kinds of faults and all checks."""

from typing import Any

import msgspec
import pytest

from tests.machinery.marks import marked
from totora.sim.simulation import Plan, Report, simulate

pytestmark = pytest.mark.slow

FOUND_ELSEWHERE = (
    Plan(seed=1092, workload="kv", rate_per_s=15),
    Plan(seed=5303, workload="kv", rate_per_s=8),
    Plan(seed=5075, workload="kv", rate_per_s=8),
    Plan(seed=233419256275076, workload="log"),
    Plan(seed=233419256275076, workload="kv"),
    Plan(seed=770077, workload="log", rate_per_s=6.5),
)
"""Plans with the key-value machine or another rate that found faults.

The faults were: the specification rejected a commit that depended on the acknowledgement of a disk that was lost afterwards.
The leader of an earlier term lacked entries that were committed later. A full disk was reported after the faults had stopped.
A lease answered the copy of a read before the read itself was confirmed.
"""


def describe(report: Report) -> str:
    lines = [f"seed {report.plan.seed}, at {report.at_s} s: {report.violation}"]
    return "\n".join([*lines, *map(str, report.last)])


def play(**plan: Any) -> Report:
    report = simulate(Plan(**plan))
    assert report.violation is None, describe(report)
    return report


@pytest.mark.parametrize("seed", marked(range(12), release_from=2))
def test_every_property_holds(seed: int) -> None:
    report = play(seed=seed)
    assert report.simulated_s > 60
    assert sum(report.injected.values()) > 0
    assert report.committed > 0


@pytest.mark.parametrize(
    "plan",
    FOUND_ELSEWHERE,
    ids=lambda plan: f"{plan.seed}-{plan.workload}",
)
def test_regression_plans(plan: Plan) -> None:
    report = simulate(plan)
    assert report.violation is None, describe(report)


def test_plan_determines_run() -> None:
    """Another run of the same plan gives the same report."""
    first, again = (msgspec.to_builtins(simulate(Plan(seed=5, seconds=10))) for _ in range(2))
    assert first == again
