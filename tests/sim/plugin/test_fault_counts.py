"""A simulated test says how many faults it has met, and the manual's example meets enough to find a bug."""

import re

import pytest

from tests.machinery.pages import block, guide
from tests.sim.plugin.runs import printed, run

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.slow

__all__ = ["run"]

TESTS = """
from functools import partial
simulate = partial(pytest.mark.simulate, seeds=3, hash_seeds=False)

@simulate(seconds=20)
def test_ends_early(cluster):
    pass

@simulate()
def test_leaves_its_storm(cluster):
    cluster.storm(20)

@simulate(faults=["kill"])
def test_lacks_seconds(cluster):
    cluster.advance(1)

@simulate(seconds=6)
def test_advances(cluster):
    cluster.advance(6)

@simulate()
def test_uses_chaos(cluster):
    cluster.chaos(seconds=6, work=lambda: cluster.propose("a"))

@simulate()
def test_wants_none(cluster):
    cluster.kill(1)
"""


@pytest.mark.parametrize("options", [(), ("-n", "1")], ids=["alone", "xdist"])
def test_summary_counts_faults_and_names_tests_with_almost_none(run, options):
    result = run(TESTS, *options)
    result.assert_outcomes(passed=6, warnings=0)
    lines = re.findall(
        r"^test_it.py::test_(\w+) met (\d+) faults? in 3 runs(.*)", printed(result), re.MULTILINE
    )
    assert {name: (int(count) >= 3, "cluster.chaos(" in rest) for name, count, rest in lines} == {
        "ends_early": (False, True),
        "leaves_its_storm": (False, True),
        "lacks_seconds": (False, True),
        "advances": (True, False),
        "uses_chaos": (True, False),
    }


STALE_READ = """
from totora import Stale

def sell(cluster):
    cluster.apply(Sell(1))
    cluster.advance(0.5)  # This is enough for each node to apply the command, unless there is a fault.
    reader = min(cluster.running, default=None)
    return cluster.call(lambda node: node.query(None, read=Stale(60)), at=reader)
"""


def test_example_of_the_manual_finds_a_bug_that_needs_a_fault(run):
    example = block(guide("testing-your-machine"), "python", "class Tickets")
    planted = example.replace("cluster.apply(Sell(1))", "sell(cluster)") + STALE_READ
    result = run(planted)
    result.assert_outcomes(failed=1)
    assert ">       assert len(set(numbers)) == len(numbers)" in printed(result)
    seed = re.search(r"seed (\d+) fails", printed(result))[1]
    run(planted.replace("chaos(", "chaos(faults=(), "), "--simulate-seed", seed).assert_outcomes(passed=1)
