"""Tests of the messages that explain why a cluster is unavailable."""

import pytest

from tests.raft.session.cluster import Cluster, S, is_kind
from totora.raft.core.configuration import Change
from totora.raft.core.messages import AppendAccepted, AppendEntries
from totora.raft.core.roles import Leader
from totora.raft.session import explain as module
from totora.raft.session.explain import explain_version


def why(cluster: Cluster, id: int) -> str | None:
    engine = cluster.engine(id)
    return engine.why(cluster.clock.now)


def test_healthy_cluster() -> None:
    cluster = Cluster()
    cluster.elect(1)
    assert [why(cluster, id) for id in (1, 2, 3)] == [None, None, None]


@pytest.mark.parametrize(
    ("size", "lost", "sentence"),
    [
        (3, (2, 3), "no quorum: 1 of 3 voters reachable from node 1, nodes 2, 3 are not"),
        (4, (2, 4), "no quorum: 2 of 4 voters reachable from node 1, nodes 2, 4 are not"),
        (2, (2,), "no quorum: 1 of 2 voters reachable from node 1, node 2 is not"),
    ],
)
def test_no_quorum_lists_missing_nodes(size: int, lost: tuple[int, ...], sentence: str) -> None:
    cluster = Cluster(size)
    cluster.elect(1)
    for peer in lost:
        cluster.unlink(1, peer)
    assert why(cluster, 1) == sentence


def test_no_joint_quorum_mentions_both_sets() -> None:
    """Otherwise two of three voters would be enough."""
    cluster = Cluster()
    cluster.elect(1)
    cluster.engine(1).change(Change(remove=(3,)), cluster.clock.now + S, lambda outcome: None)
    cluster.engine(1).flush()
    while not cluster.engine(1).raft.configuration.voters_old:
        cluster.deliver(limit=1_000) if cluster.messages else cluster.write(1)
    cluster.unlink(1, 2)
    assert why(cluster, 1) == (
        "no quorum: 2 of 3 voters reachable from node 1, node 2 is not; "
        "the voters are changing from 1, 2, 3 to 1, 2, and meanwhile a majority of each is needed"
    )


def test_no_leader_yet() -> None:
    cluster = Cluster()
    assert why(cluster, 2) == "no leader is known in term 0: an election is due"
    cluster.clock.now = cluster.engine(1).raft.deadline()
    cluster.engine(1).tick()
    assert why(cluster, 1) == "no leader: node 1 is asking for votes in term 0", "a pre-candidate"
    cluster.held.add(1)
    cluster.settle()
    assert cluster.engine(1).raft.role_name == "candidate"
    assert why(cluster, 1) == "no leader: node 1 is asking for votes in term 1"


def test_leader_that_was_just_elected() -> None:
    cluster = Cluster()
    cluster.clock.now = cluster.engine(1).raft.deadline()
    cluster.engine(1).tick()
    cluster.settle(lambda envelope: not isinstance(envelope.message, AppendEntries))
    assert why(cluster, 1) == "node 1 was just elected and has not committed an entry of term 1 yet"


def test_stalled_commit_names_silent_node() -> None:
    cluster = Cluster()
    cluster.elect(1)
    start = cluster.clock.now
    cluster.take(lambda envelope: True)
    cluster.append(1, b"x")
    cluster.settle(lambda envelope: False)
    cluster.clock.now = start + S // 2
    assert why(cluster, 1) is None, "too early to complain"
    cluster.clock.now = start + 2 * S
    assert why(cluster, 1) == (
        "commit waits at 1: node 2 has not answered for 2.0 s, node 3 has not answered for 2.0 s"
    )
    cluster.take(is_kind(AppendEntries, AppendAccepted))


def test_stalled_commit_names_all_blocking_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "BEHIND", 1)
    cluster = Cluster()
    cluster.elect(1)
    start = cluster.clock.now
    cluster.held.add(1)
    for n in range(3):
        cluster.append(1, b"%d" % n)
    cluster.take(lambda envelope: True)
    cluster.clock.now = start + 2 * S
    leader = cluster.engine(1).raft.role
    assert isinstance(leader, Leader)
    leader.progress[3].contact_ns = cluster.clock.now
    assert why(cluster, 1) == (
        "commit waits at 1: the disk of node 1 has completed no write for 2.0 s, node 2 has not answered for 2.0 s, "
        "node 3 is 3 entries behind"
    )


def test_commit_stalled_by_local_disk() -> None:
    cluster = Cluster(1)
    cluster.elect(1)
    cluster.held.add(1)
    cluster.append(1, b"x")
    assert why(cluster, 1) is None, "too early to complain"
    cluster.clock.now += 2 * S
    assert why(cluster, 1) == "commit waits at 1: the disk of node 1 has completed no write for 2.0 s"


@pytest.mark.parametrize("id", [1, 2], ids=["leader", "follower"])
def test_stalled_disk_is_reported_while_others_commit(id):
    cluster = Cluster()
    cluster.elect(1)
    cluster.held.add(id)
    cluster.append(1, b"x")
    cluster.settle()
    cluster.clock.now += 2 * S
    disk = f"the disk of node {id} has completed no write for 2.0 s"
    assert why(cluster, id) == disk
    cluster.engine(id).linked.clear()
    assert why(cluster, id).startswith("no quorum")
    assert why(cluster, id).endswith(f"; {disk}")


def test_leader_that_cannot_be_reached() -> None:
    cluster = Cluster(5)
    cluster.elect(1)
    cluster.engine(2).linked.discard(1)
    assert why(cluster, 2) == "node 1 leads but cannot be reached from node 2"


def test_members_blocking_version_are_listed() -> None:
    cluster = Cluster()
    cluster.elect(1)
    engine = cluster.engine(1)
    engine.link_up(2, bytes([2]) * 16, machine_version=2)
    assert explain_version(engine.raft).text == "node 1 knows version 1, node 3 knows version 1"
    cluster.unlink(1, 3)
    assert explain_version(engine.raft).text == "node 1 knows version 1, node 3 cannot be reached"
    cluster.unlink(1, 2)
    assert explain_version(engine.raft).text == "node 2 cannot be reached, node 3 cannot be reached"
