"""Random runs of locks, queues and barriers. No two clients hold the same lock, and no job is lost."""

from typing import Final

import msgspec
import pytest

from tests.machinery.marks import marked
from tests.machinery.sizes import sized
from totora.sim.simulation import Plan, Report, simulate

# A run that ends early leaves coroutines that are never awaited.
pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited:RuntimeWarning"),
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]

ALL: Final = Plan(seed=0, workload="holding")
CUT_OFF: Final = msgspec.structs.replace(
    ALL,
    faults=("partition", "isolate", "pause", "hold", "slow-disk", "stalled-disk"),
    size=3,
    transport="tcp",
)
"""No process crashes, so disconnected clients continue with outdated knowledge."""


def played(plan: Plan, seed: int) -> Report:
    return simulate(msgspec.structs.replace(plan, seed=seed))


@pytest.mark.parametrize("seed", marked(range(2), release_from=1))
@pytest.mark.parametrize("plan", [ALL, CUT_OFF], ids=["all", "cut off"])
def test_every_property_holds(plan: Plan, seed: int) -> None:
    report = played(msgspec.structs.replace(plan, seconds=sized(small=20, large=60)), seed)
    assert report.violation is None, f"seed {seed}, at {report.at_s} s: {report.violation}"
    assert report.operations["ok"] > 0
