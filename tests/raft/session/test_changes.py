"""Tests of membership changes that a client requests at any node.

Each request gets one outcome, which contains the result or the reason of the failure.
"""

import pytest

from tests.raft.session.cluster import MS, Cluster, OutcomeRecorder
from totora.errors import ChangeFailed, NodeStopped, OutcomeUnknown, Overloaded, Unavailable
from totora.raft.core.configuration import Change, Wanted
from totora.raft.core.messages import ChangeAccepted, ChangeRejected, RequestChange
from totora.raft.session.pending import PENDING_MAX as PENDING_CHANGES_MAX
from totora.raft.session.pending import RETRY_NS, ChangeRequest, ChangeRequests
from totora.types import FAR_NS, NodeId

LEARNER = Change((Wanted(9, "host", 9, voter=False),))


@pytest.fixture
def cluster() -> Cluster:
    """Return a cluster of three nodes that node 1 leads."""
    cluster = Cluster()
    cluster.elect(1)
    cluster.advance(150)
    return cluster


def ask(cluster: Cluster, by: NodeId, change: Change = LEARNER, timeout_ms: int = 5_000) -> OutcomeRecorder:
    recorder = OutcomeRecorder()
    engine = cluster.engine(by)
    engine.change(change, cluster.clock.now + timeout_ms * MS, recorder)
    engine.flush()
    return recorder


def members(cluster: Cluster, id: NodeId) -> set[NodeId]:
    return {member.id for member in cluster.engine(id).raft.configuration.members}


@pytest.mark.parametrize("by", [1, 2, 3])
def test_any_node_changes_the_members(cluster: Cluster, by: NodeId) -> None:
    """The node that received the request responds when the change is committed in its own log."""
    recorder = ask(cluster, by, Change(remove=(3,)) if by != 3 else Change(remove=(2,)))
    assert recorder.outcomes == []
    cluster.settle()
    index = recorder.outcome
    assert isinstance(index, int)
    assert cluster.engine(by).raft.commit_index >= index
    assert len(members(cluster, by)) == 2


def test_refusal_reason_reaches_caller(cluster: Cluster) -> None:
    recorder = [ask(cluster, by, Change(remove=(7,))) for by in (1, 2)]
    cluster.settle()
    for each in recorder:
        assert isinstance(each.outcome, ChangeFailed)
        assert each.outcome.why == "node 7 is not a member"


def test_change_waits_for_leader(cluster: Cluster) -> None:
    """There is no leader when the request arrives. The node sends it to the next leader."""
    cluster.crash(1)
    recorder = ask(cluster, 2, timeout_ms=20_000)
    cluster.advance(5_000)
    cluster.settle()
    assert isinstance(recorder.outcome, int)
    assert 9 in members(cluster, 2)


def test_unsent_change_times_out(cluster: Cluster) -> None:
    """The request was never sent, so it is certain that nothing changed."""
    cluster.crash(1)
    cluster.crash(3)
    recorder = ask(cluster, 2, timeout_ms=500)
    cluster.advance(1_000)
    assert isinstance(recorder.outcome, Unavailable)


def test_unanswered_change_has_unknown_outcome(cluster: Cluster) -> None:
    """The change may have happened or may still happen."""
    recorder = ask(cluster, 2, timeout_ms=500)
    cluster.messages = [e for e in cluster.messages if not isinstance(e.message, RequestChange)]
    cluster.advance(600)
    assert isinstance(recorder.outcome, OutcomeUnknown)


def test_retry_at_new_leader_applies_once(cluster: Cluster) -> None:
    """The first leader crashes before or after it has completed the change."""
    for done in (False, True):
        cluster = Cluster()
        cluster.elect(1)
        cluster.advance(150)
        recorder = ask(cluster, 2, timeout_ms=30_000)
        if done:
            cluster.deliver(lambda e: not isinstance(e.message, ChangeAccepted))
        cluster.crash(1)
        cluster.advance(8_000)
        cluster.settle()
        assert isinstance(recorder.outcome, int)
        assert cluster.engine(2).raft.configuration.version == 1


def test_stop_fails_pending_change(cluster: Cluster) -> None:
    recorder = ask(cluster, 2)
    cluster.engine(2).stop(None)
    assert isinstance(recorder.outcome, NodeStopped)


def test_unsolicited_responses_are_ignored(cluster: Cluster) -> None:
    """The responses are late or duplicated."""
    recorder = ask(cluster, 2)
    cluster.engine(2).message(1, ChangeAccepted(1, 1, 4711, 1))
    cluster.engine(2).message(1, ChangeRejected(1, 1, 4711, "no", False))
    assert recorder.outcomes == []
    cluster.settle()
    cluster.advance(200)
    assert isinstance(recorder.outcome, int)


# -- pending changes without a cluster


def asked(recorder: OutcomeRecorder) -> ChangeRequest:
    return ChangeRequest(deadline_ns=10_000 * MS, resolve=recorder, change=LEARNER)


def table(retransmit_ns: int = 0) -> tuple[ChangeRequests, OutcomeRecorder]:
    changes = ChangeRequests(retransmit_ns=retransmit_ns)
    recorder = OutcomeRecorder()
    changes.add(1, asked(recorder))
    return changes, recorder


def test_change_is_resent_only_on_lossy_transport() -> None:
    """Over a transport that loses messages, the node repeats the request until there is a response."""
    changes, _ = table()
    assert changes.outgoing(0, 1, 1) == [RequestChange(1, LEARNER)]
    assert changes.outgoing(9_000 * MS, 1, 1) == []
    assert changes.deadline() == 10_000 * MS
    changes, _ = table(retransmit_ns=200 * MS)
    assert changes.outgoing(0, 1, 1) == [RequestChange(1, LEARNER)]
    assert changes.outgoing(100 * MS, 1, 1) == []
    assert changes.deadline() == 200 * MS
    assert changes.outgoing(200 * MS, 1, 1) == [RequestChange(1, LEARNER)]


def test_temporary_refusal_is_retried() -> None:
    """If there is no leader by then, the node waits for the next one, and its deadline does not stay in the past."""
    changes, recorder = table()
    changes.outgoing(0, 1, 1)
    changes.refused(1, "is handing over", "", again=True, now=0)
    assert recorder.outcomes == []
    assert changes.deadline() == RETRY_NS
    assert changes.outgoing(RETRY_NS - 1, 1, 1) == []
    changes.expire(RETRY_NS, lambda: "")
    assert changes.deadline() == 10_000 * MS
    assert changes.outgoing(RETRY_NS, 1, 1) == [RequestChange(1, LEARNER)]


def test_change_completes_on_local_commit() -> None:
    """Before that, this node would still return the old members."""
    changes, recorder = table()
    changes.outgoing(0, 1, 1)
    changes.accepted(1, 7, 6)
    changes.refused(1, "late", "", again=False, now=0)
    assert recorder.outcomes == []
    changes.leader_changed()
    assert changes.outgoing(0, 1, 1) == []
    changes.committed(7)
    assert recorder.outcome == 7
    assert changes.deadline() == FAR_NS


def test_pending_changes_are_bounded() -> None:
    changes, _ = table()
    for number in range(2, PENDING_CHANGES_MAX + 1):
        changes.add(number, asked(OutcomeRecorder()))
    with pytest.raises(Overloaded, match="64 changes of the members are waiting already"):
        changes.add(4711, asked(OutcomeRecorder()))
