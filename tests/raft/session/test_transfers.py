"""Tests of leadership transfers that a client requests at any node.

Each request gets one outcome: the new leader, or the reason of the failure.
"""

import pytest

from tests.raft.session.cluster import MS, Cluster, OutcomeRecorder
from totora.config import Settings
from totora.errors import NodeStopped, Overloaded, TransferFailed, Unavailable
from totora.raft.core.messages import RequestTransfer, TimeoutNow, TransferRejected
from totora.raft.session.pending import PENDING_MAX as PENDING_TRANSFERS_MAX
from totora.types import NodeId


@pytest.fixture
def cluster() -> Cluster:
    """Return a cluster of three nodes that node 1 leads."""
    cluster = Cluster()
    cluster.elect(1)
    cluster.advance(150)
    return cluster


def ask(cluster: Cluster, by: NodeId, target: NodeId | None, timeout_ms: int = 5_000) -> OutcomeRecorder:
    recorder = OutcomeRecorder()
    cluster.engine(by).transfer(target, cluster.clock.now + timeout_ms * MS, recorder)
    return recorder


@pytest.mark.parametrize("by", [1, 2, 3])
@pytest.mark.parametrize("target", [2, 3, None])
def test_transfer_through_any_node(cluster: Cluster, by: NodeId, target: NodeId | None) -> None:
    recorder = ask(cluster, by, target)
    cluster.settle()
    leader = recorder.outcome
    assert leader in (2, 3)
    assert leader == target or target is None
    append = cluster.append(by, b"after")
    cluster.settle()
    assert append.appended.term == 2


def test_in_flight_requests_apply_once(cluster: Cluster) -> None:
    """All nodes receive appends, before and during the transfer."""
    before = [cluster.append(id, b"before %d" % id) for id in (1, 2, 3)]
    recorder = ask(cluster, 3, 2)
    during = [cluster.append(id, b"during %d" % id) for id in (1, 2, 3)]
    cluster.settle()
    cluster.advance(200)
    assert recorder.outcome == 2
    assert all(asked.acknowledged for asked in (*before, *during))
    assert sorted(cluster.log_of_all().values()) == sorted(
        value for asked in (*before, *during) for value in asked.values
    )
    cluster.check_outcomes()


def test_transfer_to_current_leader_succeeds(cluster: Cluster) -> None:
    assert ask(cluster, 2, 1).outcome == 1
    assert ask(cluster, 1, 1).outcome == 1


def test_refusal_reason_reaches_caller(cluster: Cluster) -> None:
    recorder = [ask(cluster, by, 9) for by in (1, 2)]
    cluster.settle()
    for each in recorder:
        assert isinstance(each.outcome, TransferFailed)
        assert each.outcome.why == "node 9 is no voter"


def test_transfer_fails_without_leader() -> None:
    cluster = Cluster()
    outcome = ask(cluster, 1, 2).outcome
    assert isinstance(outcome, Unavailable)
    assert "no leader is known" in outcome.why


def test_unanswered_transfer_times_out(cluster: Cluster) -> None:
    """The request is lost."""
    recorder = ask(cluster, 2, 3, timeout_ms=300)
    cluster.messages = [e for e in cluster.messages if not isinstance(e.message, RequestTransfer)]
    cluster.advance(310)
    assert isinstance(recorder.outcome, TransferFailed)
    assert recorder.outcome.why == "node 1 still leads, as far as this node knows"


def test_transfer_fails_if_other_node_wins(cluster: Cluster) -> None:
    """Two clients request transfers to different nodes. The first one succeeds."""
    first = ask(cluster, 1, 2)
    second = ask(cluster, 3, 3)
    cluster.settle()
    assert first.outcome == 2
    assert isinstance(second.outcome, TransferFailed)
    assert second.outcome.why == "node 2 is taking over"


def test_transfer_fails_if_leader_is_reelected(cluster: Cluster) -> None:
    recorder = ask(cluster, 2, 3)
    cluster.messages = [e for e in cluster.messages if not isinstance(e.message, RequestTransfer)]
    ask(cluster, 1, 3)
    cluster.messages = [e for e in cluster.messages if not isinstance(e.message, TimeoutNow)]
    cluster.engine(2)._transfers.led(1, 2)
    assert isinstance(recorder.outcome, TransferFailed)
    assert recorder.outcome.why == "node 1 leads again, in term 2"


def test_stop_fails_pending_transfer(cluster: Cluster) -> None:
    recorder = ask(cluster, 2, 3)
    cluster.engine(2).stop(None)
    assert isinstance(recorder.outcome, NodeStopped)


def test_late_refusal_is_ignored(cluster: Cluster) -> None:
    recorder = ask(cluster, 2, 3)
    cluster.settle()
    assert recorder.outcome == 3
    cluster.engine(2).message(1, TransferRejected(2, 3, 4711, "late"))
    assert recorder.outcome == 3


def test_pending_transfers_are_bounded(cluster: Cluster) -> None:
    recorder = [ask(cluster, 2, 3) for _ in range(PENDING_TRANSFERS_MAX + 1)]
    assert isinstance(recorder[-1].outcome, Overloaded)
    assert not any(each.outcomes for each in recorder[:-1])


def test_handover_requires_quorum_without_leader(cluster: Cluster) -> None:
    assert [cluster.engine(id).may_hand_over for id in (1, 2, 3)] == [True, False, False]
    cluster.engine(1).link_lost(3)
    assert not cluster.engine(1).may_hand_over, "two of three are needed"
    alone = Cluster(1)
    alone.elect(1)
    assert not alone.engine(1).may_hand_over


def test_pending_transfer_is_explained(cluster: Cluster) -> None:
    ask(cluster, 1, 2)
    assert cluster.engine(1).why_waiting() == "node 1 is handing over to node 2"


@pytest.mark.parametrize(
    ("lost", "target"),
    [(RequestTransfer, 2), (RequestTransfer, None), (TimeoutNow, 2), (TransferRejected, 9)],
)
def test_any_lost_datagram_of_a_transfer_is_repeated(lost: type, target: NodeId | None) -> None:
    cluster = Cluster(settings=Settings(transport="udp"))
    cluster.elect(1)
    cluster.advance(150)
    recorder = ask(cluster, 3, target, timeout_ms=60_000)
    cluster.settle(lambda envelope: not isinstance(envelope.message, lost))
    assert cluster.take(lambda envelope: isinstance(envelope.message, lost))
    cluster.advance(900)
    assert recorder.outcomes
    assert "no voter" in str(recorder.outcome) if target == 9 else recorder.outcome in (2, 3)
