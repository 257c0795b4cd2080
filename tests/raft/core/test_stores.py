"""Tests of the first entry of a cluster, and of the ids of the members' data directories in the log."""

import pytest

from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.configuration import Configuration, Member
from totora.raft.core.messages import AppendEntries

from .cluster import CLUSTER_ID, Cluster, chosen, founding, store_id


def configurations(log: list[Batch]) -> list[Configuration]:
    return [Configuration.decode(b.payloads()[0]) for b in log if b.kind == Kind.CONFIGURATION]


def test_first_entry_bootstraps_cluster() -> None:
    """The entry contains a new cluster id and the ids of all data directories that the leader has connected to.

    It is also the no-op of its term.
    """
    c = Cluster()
    c.elect(1)
    (configuration,) = configurations(c.log(1))
    assert configuration.cluster_id is not None
    assert len(configuration.cluster_id) == 16
    assert [member.store_id for member in configuration.members] == [store_id(id) for id in (1, 2, 3)]
    assert [batch.kind for batch in c.log(1)] == [Kind.CONFIGURATION]
    assert c.found(1, fx.Reconfigured) == [fx.Reconfigured(configuration, configuration.members[1:])]
    assert c.nodes[2].configuration == configuration


def test_cluster_ids_differ() -> None:
    """The id is random."""
    ids = set()
    for seed in range(20):
        c = Cluster(seed=seed)
        c.elect(1)
        ids.add(c.nodes[1].configuration.cluster_id)
    assert len(ids) == 20


def test_cluster_is_bootstrapped_once() -> None:
    """Later leaders append a no-op."""
    c = Cluster()
    c.elect(1)
    c.elect(2)
    c.elect(3)
    assert [batch.kind for batch in c.log(1)] == [Kind.CONFIGURATION, Kind.NOOP, Kind.NOOP]


def test_lost_bootstrap_entry_is_recreated() -> None:
    """The first leader crashes before another server holds its entry. The next leader creates the cluster with another id."""
    c = Cluster()
    c.elect(1, quietly=True)
    lost = c.nodes[1].configuration.cluster_id
    assert lost is not None
    assert c.nodes[1].cluster_id is None, "nobody is judged by what may be lost"
    c.crash(1)
    c.drop()
    leader = c.until_leader(within_ms=5_000)
    c.deliver()
    c.restart(1)
    assert (c.nodes[1].configuration.cluster_id, c.nodes[1].cluster_id) == (lost, None)
    c.advance(500)
    founded, recording = configurations(c.log(1))
    assert founded.member(1) == Member(1, "host", 1), "it was away when the cluster was founded"
    configuration = recording
    assert configuration == c.nodes[leader].configuration
    assert configuration.cluster_id == founded.cluster_id != lost
    assert c.nodes[1].cluster_id == c.nodes[leader].cluster_id == configuration.cluster_id


def test_late_store_id_is_recorded_after_first_commit() -> None:
    """Server 3 was not connected when the cluster was created. When its link comes up, exactly one configuration follows."""
    c = Cluster(absent={3})
    c.elect(1)
    assert c.nodes[1].configuration.member(3) == founding(3).member(3)
    c.restart(3)
    c.deliver()
    _, latest = configurations(c.log(1))
    member = latest.member(3)
    assert member is not None
    assert member.store_id == store_id(3)
    c.disconnect(1, 3)
    c.connect(1, 3)
    c.advance(300)
    assert len(configurations(c.log(1))) == len(configurations(c.log(3))) == 2


def test_configuration_waits_until_the_one_before_is_committed() -> None:
    """The leader connects to two directories while no entry commits. It appends one configuration at a time."""
    c = Cluster(5, absent={4, 5})
    c.elect(1)
    c.partition([1], [2, 3], [4, 5])
    c.restart(4)
    assert len(configurations(c.log(1))) == 2
    c.restart(5)
    assert len(configurations(c.log(1))) == 2
    c.drop()
    c.heal()
    for peer in (2, 3):
        c.disconnect(1, peer)
        c.connect(1, peer)
    c.deliver()
    assert len(configurations(c.log(1))) == 3
    assert [m.store_id for m in c.nodes[1].configuration.members] == [store_id(id) for id in range(1, 6)]


def test_store_ids_wait_for_first_commit_of_term() -> None:
    """The leader records a new directory after its no-op is committed, not before (raft-dev, 2015)."""
    c = Cluster(5, absent={5})
    c.elect(1)
    c.elect(2, quietly=True)
    c.restart(5)
    assert [batch.kind for batch in c.log(2)] == [Kind.CONFIGURATION, Kind.NOOP]
    c.deliver()
    assert [batch.kind for batch in c.log(2)] == [Kind.CONFIGURATION, Kind.NOOP, Kind.CONFIGURATION]


def test_nothing_is_recorded_when_nothing_is_new() -> None:
    """All directories are in the log, so links that go down and up cause no entry."""
    c = Cluster(is_founded=True)
    c.elect(1)
    c.disconnect(1, 2)
    c.connect(1, 2)
    c.advance(500)
    assert [batch.kind for batch in c.log(1)] == [Kind.NOOP]
    assert c.nodes[1].configuration.cluster_id == CLUSTER_ID


def test_recorded_store_id_is_not_overwritten() -> None:
    """The leader connects to a server whose disk was erased.

    The log keeps the old id, so other servers refuse the new directory.
    """
    c = Cluster(is_founded=True)
    c.elect(1)
    effects = c.step(1, ev.LinkUp(3, b"another directory"[:16]))
    assert chosen(effects, fx.Persist) == []
    member = c.nodes[1].configuration.member(3)
    assert member is not None
    assert member.store_id == store_id(3)


def test_followers_record_nothing() -> None:
    """Only a leader appends."""
    c = Cluster()
    c.disconnect(2, 3)
    c.connect(2, 3)
    assert c.log(2) == c.log(3) == []


@pytest.mark.parametrize("earlier_store", [None, b"earlier"])
def test_joining_server_ignores_its_predecessor(earlier_store):
    """In the part of the log that has arrived, an earlier server with the same ID is the only voter."""
    c = Cluster(1, joiners=1, absent=(1,))
    old = Configuration((Member(2, "host", 2, earlier_store),), frozenset((2,)), cluster_id=CLUSTER_ID)
    batch = Batch.build(Kind.CONFIGURATION, 1, 1, 1, join_payloads([old.encode()]))
    node = c.nodes[2]
    node.step(ev.Received(1, AppendEntries(5, 1, 0, 0, 9, 0, (batch,))), c.now)
    node.step(ev.Tick(), node.deadline())
    assert (node.commit_index, node.role_name, node.cluster_id) == (1, "follower", None)
