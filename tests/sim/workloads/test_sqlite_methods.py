"""Random runs of a SQLite class whose methods are edited."""

import pytest

from tests.machinery.levels import by_level
from totora.sim.workloads.sqlite_methods import RecordedCluster

pytestmark = pytest.mark.ci


def run(seed):
    cluster = RecordedCluster(seed)
    cluster.run()
    return cluster


@pytest.mark.parametrize("seed", range(by_level(quick=2, ci=6)))
def test_edited_methods_keep_their_outcomes(seed):
    counts = run(seed).counts
    assert counts["written"] > 5
    assert counts["editions"] > 1


def test_seed_replays_the_time_and_the_random_values_of_sql():
    assert run(0)._results == run(0)._results
