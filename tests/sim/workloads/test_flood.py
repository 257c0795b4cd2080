"""Random runs in which senders overload a stored machine."""

import pytest

from tests.machinery.marks import marked
from totora.errors import Overloaded
from totora.raft.session.overload import Overload
from totora.sim.workloads import flood
from totora.sim.workloads.flood import SERVES, FloodedCluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", marked(range(6), release_from=2))
def test_random_overload_with_faults(seed):
    cluster = FloodedCluster(seed)
    cluster.run()
    assert any(isinstance(error, Overloaded) for error in cluster.errors.values())


@pytest.mark.release
@pytest.mark.xfail(
    strict=True, raises=AssertionError, reason="the known fault that `raft.session.overload` describes"
)
def test_three_senders_recover_from_a_long_backlog():
    FloodedCluster(659_867_132).run()


def test_run_notices_senders_that_hold_nothing(monkeypatch):
    monkeypatch.setattr(Overload, "committed", lambda *_: None)
    monkeypatch.setattr(flood, "RECOVERS_S", 10)
    with pytest.raises(AssertionError, match=SERVES):
        FloodedCluster(1, faults=()).run()
