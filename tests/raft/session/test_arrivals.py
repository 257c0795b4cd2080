"""Tests of how the leader groups the proposals of clients and of other nodes."""

import pytest

from tests.raft.session.cluster import MS, Cluster, S, TrackedRequest, is_kind, is_to
from totora.raft.core.batch import join_payloads
from totora.raft.core.messages import AppendEntries, Propose, ProposeRejected
from totora.raft.session.arrivals import HELD_BYTES_MAX, HOLD_NS


@pytest.fixture
def cluster() -> Cluster:
    """Return three nodes whose leader, node 1, is writing an entry."""
    cluster = Cluster()
    cluster.elect(1)
    cluster.append(1, b"first")
    cluster.sent.clear()
    return cluster


def arrive(cluster: Cluster, *nodes: int, size_bytes: int = 1) -> list[TrackedRequest]:
    """Let a new client at each of these nodes send one entry, and deliver them to the leader."""
    values = [bytes([len(cluster.requests) + number]) * size_bytes for number in range(len(nodes))]
    asked = [cluster.append(cluster.client(id), value) for id, value in zip(nodes, values, strict=True)]
    cluster.deliver(is_kind(Propose))
    return asked


def batches_to(cluster: Cluster, id: int) -> list[int]:
    """Return the number of batches in each message with entries."""
    counts = [len(each.message.batches) for each in cluster.sent if is_to(id, AppendEntries)(each)]
    return [count for count in counts if count]


def test_arrivals_share_the_next_write_without_waiting_for_a_commit(cluster: Cluster) -> None:
    commit_index = cluster.engine(1).raft.commit_index
    asked = arrive(cluster, 1, 2, 1, 3, 1)
    assert batches_to(cluster, 2) == []
    cluster.write(1)
    assert cluster.engine(1).raft.commit_index == commit_index
    assert batches_to(cluster, 2) == batches_to(cluster, 3) == [5]
    assert [len(write.batches) for write in cluster.hosts[1].writing] == [5]
    cluster.settle()
    assert all(each.acknowledged for each in asked)
    cluster.check_outcomes()


def test_idle_leader_appends_without_delay(cluster: Cluster) -> None:
    cluster.write(1)
    arrive(cluster, 1)
    assert batches_to(cluster, 2) == [1]


def test_only_active_session_does_not_wait_for_a_flush(cluster: Cluster) -> None:
    cluster.settle()
    engine, client, waited = cluster.engine(1), cluster.client(1), []
    for session, sequence in (5, 1), (5, 2), (6, 1), (5, 3), (5, 4):
        engine.client_message(client, Propose(1, session, sequence, 1, 0, S, join_payloads([b"x"])))
        waited.append(engine.has_arrivals)
        engine.flush()
        cluster.write(1)
    assert waited == [True, False, True, True, False]


def test_slow_disk_of_the_leader_delays_replication_only_briefly(cluster: Cluster) -> None:
    cluster.held.add(1)
    early = arrive(cluster, 1, 2)
    cluster.advance(HOLD_NS / MS)
    assert all(each.acknowledged for each in early)
    (late,) = arrive(cluster, 1)
    cluster.settle()
    assert late.acknowledged


def test_group_has_a_limit_and_keeps_the_order_of_a_session(cluster: Cluster) -> None:
    client = cluster.client(1)
    small = cluster.append(client, b"small")
    large = cluster.append(client, bytes(HELD_BYTES_MAX))
    cluster.deliver(is_kind(Propose))
    assert batches_to(cluster, 2) == [2]
    cluster.settle()
    assert small.appended.first_index + 1 == large.appended.first_index
    assert client.refusals == []


@pytest.mark.parametrize("end", ["stop", "step down"])
def test_former_leader_refuses_what_it_holds(cluster: Cluster, end: str) -> None:
    """The senders learn that nothing was appended, so they can report a definite failure."""
    arrive(cluster, 1, 2)
    engine = cluster.engine(1)
    if end == "stop":
        engine.stop(None)
    else:
        engine.message(3, AppendEntries(engine.raft.current_term + 1, 3, 0, 0, 0, 0))
    refusals = [each.message for each in cluster.take(is_kind(ProposeRejected))]
    assert [(each.reason, each.appended) for each in refusals] == [("not_leader", False)] * 2
    assert list(cluster.hosts[1].values().values()) == [b"first"]
