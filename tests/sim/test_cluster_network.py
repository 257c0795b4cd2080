"""Tests of delayed and duplicated messages in `Cluster`, over both transports. Held messages arrive later and completely."""

from typing import Any

import pytest

from totora.config import Settings
from totora.errors import OutcomeUnknown
from totora.sim import Cluster, ScriptError
from totora.trace.records import Record, Step

TCP = Settings(segment_bytes=64 << 10)
UDP = Settings(segment_bytes=64 << 10, transport="udp")

both_transports = pytest.mark.parametrize("settings", [TCP, UDP], ids=["tcp", "udp"])


class Received:
    """The messages that nodes received, with their kind, recipient and sender."""

    def __init__(self) -> None:
        self.all: list[tuple[str, int, int]] = []

    def __call__(self, record: Record) -> None:
        if isinstance(record, Step) and record.message is not None:
            message: dict[str, Any] = record.message
            assert record.sender is not None
            self.all.append((message["type"], record.node, record.sender))

    def count(self, *, to: int, sender: int) -> int:
        return sum((at, of) == (to, sender) for _, at, of in self.all)


@pytest.mark.slow
@both_transports
def test_held_messages_arrive_on_release(settings: Settings) -> None:
    """The heartbeats of a minute are held. The follower then receives all of them and has the state of the last one."""
    received = Received()
    with Cluster(3, seed=5, settings=settings, record=received) as cluster:
        leader = cluster.start().leader()
        follower = min(cluster.others(leader))
        cluster.settle().hold(leader, follower, one_way=True)
        assert f"held: {leader} to {follower}" in str(cluster)
        cluster.advance(0.01)
        before = received.count(to=follower, sender=leader)
        cluster.propose("x", at=leader)
        cluster.advance(60)
        assert received.count(to=follower, sender=leader) == before
        assert cluster.values(follower) == []
        cluster.release(leader, follower, one_way=True).advance(1)
        assert received.count(to=follower, sender=leader) > before + 10
        assert "held:" not in str(cluster)
        cluster.settle()
        assert cluster.values(follower) == ["x"]


@pytest.mark.slow
@both_transports
def test_leader_with_held_messages_is_replaced(settings: Settings) -> None:
    """Messages in both directions to both other nodes are held.

    The leader is isolated, and learns of the new leader when the responses arrive.
    """
    with Cluster(3, seed=5, settings=settings) as cluster:
        old = cluster.start().leader()
        for other in cluster.others(old):
            cluster.hold(old, other)
            assert f"{min(old, other)} x {max(old, other)}" in str(cluster)
        late = cluster.spawn(lambda node: node.propose("late", timeout_s=3), at=old)
        new = cluster.leader()
        assert new != old
        cluster.propose("new", at=new)
        with pytest.raises(OutcomeUnknown):
            late.result()
        cluster.settle()
        assert cluster.values(old)[0] == "new"


def test_healing_releases_and_a_partition_does_not() -> None:
    with Cluster(3, seed=5) as cluster:
        cluster.start().leader()
        cluster.hold(1, 2).partition({1, 2, 3})
        assert "held: 1 x 2" in str(cluster)
        cluster.heal()
        assert "held:" not in str(cluster)
        assert cluster.release(1, 2).leader() in cluster.ids


def test_cut_drops_held_datagram() -> None:
    received = Received()
    with Cluster(3, seed=5, settings=UDP, record=received) as cluster:
        leader = cluster.start().leader()
        follower = min(cluster.others(leader))
        cluster.hold(leader, follower, one_way=True).advance(0.5)
        before = received.count(to=follower, sender=leader)
        cluster.cut(leader, follower, one_way=True).release(leader, follower).advance(0.5)
        assert received.count(to=follower, sender=leader) == before


@pytest.mark.slow
def test_datagrams_arrive_twice() -> None:
    """Every datagram arrives twice. The same messages over streams arrive once."""
    counts = {}
    for settings in (TCP, UDP):
        for doubled in (0.0, 1.0):
            received = Received()
            with Cluster(2, seed=5, settings=settings, record=received) as cluster:
                leader = cluster.start().leader()
                cluster.slow(1, 2, delay=0.001, doubled=doubled).advance(1)
                began = len(received.all)
                cluster.advance(5)
                assert cluster.leader() == leader
                counts[settings.transport, doubled] = len(received.all) - began
    assert counts["udp", 1.0] > 1.9 * counts["udp", 0.0]
    assert counts["tcp", 1.0] < 1.1 * counts["tcp", 0.0]


def test_link_requires_two_nodes() -> None:
    with Cluster(3, seed=5) as cluster, pytest.raises(ScriptError, match="no link from node 1 to itself"):
        cluster.start().hold(1, 1)


def test_backlog_of_a_narrow_link_arrives_soon_after_the_link_is_restored() -> None:
    """At the narrow link's speed, the entry would need 100 seconds."""
    with Cluster(3, seed=5, settings=TCP) as cluster:
        leader = cluster.start().leader()
        follower = min(cluster.others(leader))
        network, ends = (
            cluster.settle().world.network,
            (cluster.host(leader).name, cluster.host(follower).name),
        )
        network.link(*ends).bytes_per_s = 200
        cluster.propose(entry := "x" * 20_000, at=leader)
        assert cluster.advance(0.1).values(follower) == []
        network.restore(*ends)
        assert cluster.advance(0.1).values(follower) == [entry]
