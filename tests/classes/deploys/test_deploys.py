"""No generated deploy loses or changes acknowledged data, or refuses what the manual allows.

These tests repeat the same few seeds. `make simulate` searches with new ones.
"""

import pytest

from tests.classes.deploys.deploy import run
from tests.classes.deploys.plans import generate, generate_additive
from tests.machinery.marks import marked

pytestmark = pytest.mark.slow

FAULTS_OF_0_5_0 = (919, 2799, 746, 395, 437, 137, 102, 73, 599, 1014)
LATER_FAULTS = (30060, 50001, 400, 214, 249, 50114, 210348, 300053, 320047, 20210, 820247, 840268, 840324)
"""Each of these seeds has found another fault."""

ADDITIVE_FAULTS = (30031, 50209)
"""The same for `--additive`."""


def require_success(plan, options):
    report = run(plan)
    assert report.failure is None, (
        f"python -m tests.classes.deploys {options} --shrink\n{plan}\n{report.text()}"
    )


@pytest.mark.parametrize("seed", marked(range(20), release_from=2))
def test_generated_deploys_keep_acknowledged_data(seed):
    require_success(generate(seed), f"--seed {seed}")


@pytest.mark.parametrize("seed", marked(range(8), release_from=2))
def test_additions_without_marks_fail_no_call(seed):
    require_success(generate_additive(seed), f"--additive --seed {seed}")


@pytest.mark.parametrize("seed", FAULTS_OF_0_5_0 + LATER_FAULTS)
def test_deploy_that_found_a_fault_passes(seed):
    require_success(generate(seed), f"--seed {seed}")


@pytest.mark.parametrize("seed", ADDITIVE_FAULTS)
def test_additive_deploy_that_found_a_fault_passes(seed):
    require_success(generate_additive(seed), f"--additive --seed {seed}")
