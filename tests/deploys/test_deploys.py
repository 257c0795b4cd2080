"""No generated deploy loses or changes acknowledged data, or refuses what the manual allows."""

import pytest

from tests.deploys.deploy import run
from tests.deploys.plans import generate, generate_additive
from tests.levels import level

SEEDS = {"quick": 4, "ci": 20, "all": 500}
KNOWN = (
    919,
    2799,
    746,
    395,
    437,
    137,
    102,
    73,
    599,
    1014,
    30060,
    50001,
    400,
    214,
    249,
    50114,
    210348,
    300053,
    320047,
)
"""Each has found another fault, the first ten in release 0.5.0."""


@pytest.mark.parametrize(
    "seed", [*range(SEEDS[level()]), *(pytest.param(each, marks=pytest.mark.ci) for each in KNOWN)]
)
def test_generated_deploys_keep_acknowledged_data(seed):
    plan = generate(seed)
    report = run(plan)
    assert report.failure is None, f"python -m tests.deploys --seed {seed} --shrink\n{plan}\n{report.text()}"


@pytest.mark.ci
@pytest.mark.parametrize("seed", [*range(SEEDS[level()] // 2), 30031, 50209])
def test_additions_without_marks_fail_no_call(seed):
    report = run(plan := generate_additive(seed))
    assert report.failure is None, (
        f"python -m tests.deploys --additive --seed {seed} --shrink\n{plan}\n{report.text()}"
    )
