"""Random runs of the time, IDs, timers, events and idempotency keys of commands."""

import pytest

from totora.sim.simulation import Plan, simulate

# A run that ends early leaves coroutines that are never awaited.
pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited:RuntimeWarning"),
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]

CLOCKS = ("clock", "drift", "kill", "transfer", "hold", "restore")


@pytest.mark.parametrize(
    "plan",
    [
        pytest.param(Plan(seed=0, workload="timers", seconds=20), id="all"),
        pytest.param(
            Plan(seed=1, workload="timers", seconds=20, faults=CLOCKS, size=3),
            id="clocks",
        ),
    ],
)
def test_every_property_holds(plan: Plan) -> None:
    report = simulate(plan)
    assert report.violation is None, f"at {report.at_s} s: {report.violation}"
    assert all(report.operations.get(outcome) for outcome in ("ok", "timer", "event"))
