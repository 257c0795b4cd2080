"""Scenarios that broke others, with whole nodes: each is a page of a script, and the specification watches every step.

The name of a test is that of its scenario in docs/design/testing.md, which tells where it comes from.
"""

import contextlib
from collections.abc import Awaitable, Callable, Generator, Iterable
from functools import partial
from typing import Any

import pytest

from tests.machinery.sizes import sized
from totora import Leased
from totora.config import Settings
from totora.errors import OutcomeUnknown, RaftError, SessionExpired, StorageError, TransferFailed
from totora.facade.node import Node
from totora.sim import Cluster
from totora.sim.cluster import Pending
from totora.sim.workloads.key_value import Command, Get, KeyValue, Put
from totora.types import Entry


def proposing(value: str) -> Callable[[Node[Any]], Awaitable[Entry[Any]]]:
    return lambda node: node.propose(value)


def terms_of(cluster: Cluster) -> dict[int, int]:
    return {id: cluster.status(id).term for id in cluster.ids}


def has_terms(cluster: Cluster, terms: dict[int, int]) -> bool:
    return terms_of(cluster) == terms


def test_crash_before_vote_persisted() -> None:
    """The leader dies, and so does a voter at each operation of its disk in turn: it never votes twice in a term."""
    for operation in range(6):
        for fate in ("lost", "torn", "kept"):
            with Cluster(3, seed=operation) as cluster:
                old = cluster.start().leader()
                cluster.settle()
                voter = min(cluster.others(old))
                cluster.lose_power(voter, after=operation, fate=fate).kill(old)
                cluster.advance(2)
                if cluster.role(voter) == "down":
                    cluster.start(voter)
                assert cluster.leader() != old


def test_restart_all() -> None:
    """All machines lose power at once, again and again: no term falls, and what was acknowledged is there."""
    with Cluster(3, seed=1, settings=Settings(segment_bytes=4 << 10)) as cluster:
        term, values = 0, []
        for number in range(12):
            cluster.start()
            values.append(f"{number} " + "x" * 500)
            cluster.propose(values[-1])
            now = max(cluster.status(id).term for id in cluster.ids)
            assert now >= term
            term = now
            cluster.lose_power(1, 2, 3)
        cluster.start().settle()
        assert all(cluster.values(id) == values for id in cluster.ids)


@pytest.mark.slow
def test_duplicate_append() -> None:
    """Every datagram comes twice, and they overtake each other: no old one removes what a later one brought."""
    settings = Settings(segment_bytes=64 << 10, transport="udp")
    with Cluster(3, seed=3, settings=settings) as cluster:
        leader = cluster.start().leader()
        for other in cluster.others(leader):
            cluster.slow(leader, other, delay=0.05, doubled=1.0)
        values = [f"{number}" for number in range(30)]
        asked = []
        for value in values:
            asked.append(cluster.spawn(proposing(value), at=leader))
            cluster.advance(0.01)
        assert [one.result().value for one in asked] == values
        cluster.settle()
        assert all(cluster.values(id) == values for id in cluster.ids)


def test_follower_commit_bound() -> None:
    """A leader that was cut off has a tail of its own when it hears how much is committed: nothing of the tail is."""
    follower_commit_bound(range(sized(small=3, large=10)))


def follower_commit_bound(seeds: Iterable[int]) -> None:
    for seed in seeds:
        with Cluster(3, seed=seed) as cluster:
            old = cluster.start().leader()
            cluster.propose("both")
            cluster.partition({old})
            lost = [cluster.spawn(lambda node: node.propose("alone", timeout_s=1), at=old) for _ in range(5)]
            new = cluster.leader()
            for number in range(8):
                cluster.propose(f"{number}", at=new)
            assert all(isinstance(one.error, OutcomeUnknown) for one in lost)
            # The links broke long ago. On new ones heartbeats overtake what is missing.
            cluster.advance(15)
            cluster.heal().slow(old, new, delay=0.3).advance(3).settle()
            assert cluster.values(old) == ["both", *(f"{number}" for number in range(8))]


def test_single_node_ack() -> None:
    """The disk hangs: a cluster of one has nothing to tell. What was not synced is gone, and was not acknowledged."""
    with Cluster(1, seed=5) as cluster:
        cluster.start().propose("kept")
        cluster.host(1).writer.stall()
        asked = cluster.spawn(lambda node: node.propose("lost"), at=1)
        cluster.advance(3)
        assert not asked.done
        cluster.lose_power(1, fate="lost").advance(0.1)
        assert isinstance(asked.error, OutcomeUnknown)
        assert cluster.start().settle().values(1) == ["kept"]


def test_lost_unsynced_writes() -> None:
    """Power goes at each operation of the disk in turn, renames of segments among them: what was acknowledged is there."""
    for operation in range(0, 60, 3):
        with Cluster(1, seed=operation, settings=Settings(segment_bytes=4 << 10)) as cluster:
            cluster.start(1).lose_power(1, after=operation, fate="torn" if operation % 2 else "lost")
            acknowledged = []
            for number in range(30):
                try:
                    acknowledged.append(cluster.propose(f"{number} " + "x" * 500, at=1).value)
                except RaftError:
                    break
            cluster.restart(1).settle()
            assert cluster.values(1)[: len(acknowledged)] == acknowledged


def test_lost_unsynced_writes_of_a_killed_process() -> None:
    """The process dies between its write and the sync, the machine later: what was read in between is not there by luck."""
    for operation in range(14):
        with Cluster(1, seed=operation) as cluster:
            cluster.start(1).propose("kept")
            cluster.host(1).gate.crash_after = operation
            with contextlib.suppress(RaftError):
                while True:
                    cluster.propose("x", at=1, within=1)
            seen = cluster.restart(1).settle().values(1)
            cluster.lose_power(1, fate="lost").start(1).settle()
            assert cluster.values(1) == seen


def test_fsync_eio() -> None:
    """A sync fails once: the node stops there. Nothing that it could not write was ever acknowledged."""
    with Cluster(1, seed=6) as cluster:
        cluster.start().propose("kept")
        cluster.advance(1).host(1).fail_next("sync")
        with pytest.raises(RaftError):
            cluster.propose("lost", at=1)
        cluster.expect(lambda: cluster.role(1) == "down", "it stops at the failure")
        cluster.host(1).lose_power("lost")
        assert cluster.start(1).settle().values(1)[:1] == ["kept"]


def test_midlog_corruption() -> None:
    """Bits turn over in a follower's log, far from its end: it does not start, or serves none of it; a copy brings all back."""
    with Cluster(3, seed=7, settings=Settings(segment_bytes=8 << 10)) as cluster:
        leader = cluster.start().leader()
        values = [f"{number} " + "x" * 500 for number in range(30)]
        for value in values:
            cluster.propose(value, at=leader)
        follower = min(cluster.settle().others(leader))
        refused = 0
        for _ in range(40):
            cluster.kill(follower)
            assert cluster.host(follower).damage(cluster.chance, 64)
            with contextlib.suppress(StorageError):
                cluster.start(follower).advance(1)
            refused += cluster.role(follower) == "down"
            cluster.host(follower).repair()
            assert cluster.settle().values(follower) == values
        assert refused


@pytest.mark.slow
def test_partial_partition() -> None:
    """Two nodes cannot reach each other, both reach the third: a leader emerges and stays, and everyone is served."""
    for cut in ((1, 2), (1, 3), (2, 3)):
        with Cluster(3, seed=8) as cluster:
            cluster.start().leader()
            cluster.cut(*cut).advance(10)
            settled = partial(has_terms, cluster, terms_of(cluster))
            cluster.always(settled, "terms do not rise any more", during=sized(small=15, large=60))
            (between,) = cluster.others(*cut)
            for id in cluster.ids:
                if cluster.status(id).leader is not None:
                    cluster.propose(f"through {id}", at=id)
            heard = partial(lambda id: f"through {id}" in cluster.values(id), between)
            cluster.expect(heard, "what is committed is known there with the next heartbeat")


def test_stalled_disk_leader() -> None:
    """The leader's disk stands still, its heartbeats would go on. It gives way within an election timeout.

    What it took the others hold, so it is kept; they go on without it, and it follows when its disk moves again.
    """
    with Cluster(3, seed=11) as cluster:
        old = cluster.start().leader()
        cluster.settle().advance(1)
        cluster.host(old).writer.stall()
        asked = cluster.spawn(proposing("kept"), at=old)
        cluster.expect(
            lambda: cluster.role(old) != "leader",
            "it gives way within an election timeout",
            within=Settings().election_max_s,
        )
        new = cluster.leader()
        assert new != old
        cluster.propose("later", at=new)
        cluster.host(old).writer.resume()
        assert asked.result().value == "kept"
        cluster.settle()
        assert cluster.values(old) == ["kept", "later"]


def test_wiped_node_returns() -> None:
    """An entry stands on the leader and on a disk that is lost. The empty disk may not help to elect who lacks the entry."""
    with Cluster(3, seed=9) as cluster:
        leader = cluster.start().leader()
        cluster.settle()
        holder, without = sorted(cluster.others(leader))
        cluster.partition({without}).propose("kept", at=leader)
        cluster.wipe(holder).kill(leader).heal().start(holder)
        cluster.always(
            lambda: {cluster.role(without), cluster.role(holder)}.isdisjoint({"leader"}),
            "nobody leads without the entry",
            during=30,
        )
        cluster.start(leader).settle()
        assert cluster.values(without) == ["kept"]


def test_retry_across_leaders() -> None:
    """A follower's append is committed, and the answer never comes. Leaders change, all of them start anew, log files are full.

    It asks again until it gets the answer to its first attempt: it stands in the log once.
    """
    with Cluster(3, seed=10, settings=Settings(segment_bytes=4 << 10)) as cluster:
        leader = cluster.start().leader()
        asking, other = sorted(cluster.settle().others(leader))
        cluster.hold(leader, asking, one_way=True).cut(asking, other)
        asked = cluster.spawn(lambda node: node.propose("once", timeout_s=50), at=asking)
        cluster.expect(lambda: "once" in cluster.values(leader), "it is committed")
        for number in range(40):
            cluster.propose(f"{number} " + "x" * 500, at=leader)
        cluster.lose_power(leader, other).heal().start(leader, other)
        first = asked.result()
        assert first == cluster.settle().log(leader)[0]
        cluster.kill(cluster.leader())
        cluster.leader()
        cluster.propose("next", at=asking)
        cluster.settle()
        assert cluster.values(other).count("once") == cluster.values(other).count("next") == 1


@pytest.mark.slow
def test_retry_across_leaders_and_a_snapshot() -> None:
    """The answer never comes, and by the time it asks again what it appended is in a snapshot alone, on all others."""
    settings = Settings(segment_bytes=4 << 10, snapshot_bytes=4 << 10)
    with Cluster(3, seed=10, settings=settings) as cluster:
        leader = cluster.start().leader()
        asking, other = sorted(cluster.settle().others(leader))
        cluster.hold(leader, asking, one_way=True).cut(asking, other)
        asked = cluster.spawn(lambda node: node.propose("once", timeout_s=50), at=asking)
        cluster.expect(lambda: "once" in cluster.values(leader), "it is committed")
        original = next(entry for entry in cluster.log(leader) if entry.value == "once")
        cluster.lose_power(other)
        cluster.partition({asking}, {leader, other}).start(other)
        for number in range(60):
            cluster.propose(f"{number} " + "x" * 500, at=leader)
        assert original.index < min(cluster.status(id).first_index for id in (leader, other))
        cluster.lose_power(leader, other).start(leader, other)
        cluster.leader()
        cluster.heal()
        assert asked.result() == original
        cluster.propose("next", at=asking)
        cluster.settle()
        assert all(original.index < cluster.status(id).first_index for id in cluster.ids)


@pytest.mark.slow
def test_retry_across_leaders_after_the_session_is_forgotten() -> None:
    """The answer never comes, and nobody remembers after an hour: it is unknown then, and not appended again."""
    settings = Settings(
        heartbeat_s=5, election_min_s=20, election_max_s=40, failover_delay_s=1, segment_bytes=64 << 10
    )
    with Cluster(3, seed=10, settings=settings) as cluster:
        leader = cluster.start().leader(within=300)
        cluster.propose("first", at=leader, within=300)
        asking, other = sorted(cluster.others(leader))
        cluster.hold(leader, asking, one_way=True).cut(asking, other)
        asked = cluster.spawn(lambda node: node.propose("once", timeout_s=9_000), at=asking)
        cluster.expect(lambda: "once" in cluster.values(leader), "it is committed", within=300)
        for minute in range(70):
            cluster.propose(f"{minute}", at=leader, within=300)
            cluster.advance(60)
        cluster.lose_power(leader).heal().start(leader)
        cluster.expect(lambda: asked.done, "it has an outcome", within=600)
        assert isinstance(asked.error, SessionExpired)
        assert cluster.settle(within=600).values(other).count("once") == 1


def test_snapshot_install_crash() -> None:
    """The power goes at each operation of the disk in turn while a snapshot is fetched and installed: nothing is lost."""
    snapshot_install_crash(sized(small=(14, 20), large=range(0, 30, 2)))


def snapshot_install_crash(operations: Iterable[int]) -> None:
    settings = Settings(segment_bytes=4 << 10, snapshot_bytes=4 << 10)
    for operation in operations:
        for fate in ("lost", "torn", "kept"):
            with Cluster(3, seed=operation, settings=settings) as cluster:
                leader = cluster.start().leader()
                away = min(cluster.settle().others(leader))
                cluster.propose("old", at=away)
                cluster.settle().kill(away)
                for number in range(30):
                    cluster.propose(f"{number} " + "x" * 500, at=leader)
                cluster.start(away).lose_power(away, after=operation, fate=fate)
                cluster.advance(3)
                if cluster.role(away) == "down":
                    cluster.start(away)
                assert cluster.settle().values(away)[-1].startswith("29 ")
                assert cluster.status(away).first_index > 2


async def by_lease(node: Any) -> Any:
    return await node.query(Get("key"), read=Leased(), timeout_s=3)


class Reading:
    """Reads of a key at one node, by its lease, one every few milliseconds; none of them may see what was old when it began."""

    def __init__(self, cluster: Cluster, at: int) -> None:
        self._cluster = cluster
        self._at = at
        self._asked: list[tuple[Any, Pending[Any]]] = []
        self.value: Any = None

    def put(self, value: str, at: int) -> None:
        self._cluster.apply(Put("key", value), at=at)
        self.value = value

    def proceed(self, seconds: float, *, until: Callable[[], bool] = lambda: False) -> None:
        for _ in range(round(seconds / 0.004)):
            if until():
                return
            asked = self._cluster.spawn(by_lease, at=self._at)
            self._asked.append((self.value, asked))
            self._cluster.advance(0.004)

    def end(self) -> None:
        """All have an outcome."""
        self._cluster.settle().advance(4)
        for value, asked in self._asked:
            assert asked.error is not None or int(asked.result()) >= int(value)
        assert not self._asked or any(asked.error is None for _, asked in self._asked)

    @property
    def is_at_once(self) -> bool:
        """It takes no time: nobody is asked."""
        began_ns = self._cluster.world.loop.now_ns
        read = self._cluster.call(by_lease, at=self._at)
        return bool(read == self.value and self._cluster.world.loop.now_ns == began_ns)


@contextlib.contextmanager
def leased(seed: int, *, leader: int | None = None, **drifts_ppm: int) -> Generator[tuple[Cluster, Reading]]:
    """Three nodes, of which one leads and holds a lease of 0.5 s."""
    with Cluster(3, seed=seed, entry_type=Command, machine=KeyValue) as cluster:
        for name, drift_ppm in drifts_ppm.items():
            cluster.host(int(name[1:])).drift_ppm = drift_ppm
        old = cluster.start().leader()
        if leader is not None and old != leader:
            old = cluster.settle().transfer(leader)
        cluster.call(lambda node: node.members.lease(0.5))
        reading = Reading(cluster, old)
        cluster.settle()
        reading.put("1", at=old)
        cluster.advance(0.5)
        assert reading.is_at_once
        yield cluster, reading
        reading.end()


def test_lease_under_pause() -> None:
    """The leader gets no time while another is elected and acknowledges a write, and hears nothing of it afterwards: by its
    lease, which is over, it tells nothing."""
    for seed in range(4):
        with leased(seed) as (cluster, reading):
            old = cluster.leader()
            cluster.pause(old)
            cut_off(cluster, old)
            reading.put("2", at=cluster.leader())
            cluster.resume(old)
            reading.proceed(0.1)


@pytest.mark.slow
def test_lease_under_pause_with_clock_drift() -> None:
    """The leader's clock is a tenth too slow, those of its voters a tenth too fast. It loses its links, and they elect another
    as soon as they may; it is asked all the time."""
    for seed in range(4):
        with leased(seed, leader=1, n1=-99_999, n2=99_999, n3=99_999) as (cluster, reading):
            cut_off(cluster, 1)
            reading.proceed(2, until=lambda: {cluster.role(2), cluster.role(3)} & {"leader"} != set())
            reading.put("2", at=cluster.leader())
            reading.proceed(0.3)


@pytest.mark.slow
def test_lease_under_pause_with_restarted_voters() -> None:
    """They granted a lease, lose power, and know nothing of it: they wait before they elect another."""
    for seed in range(4):
        with leased(seed, leader=1) as (cluster, reading):
            cluster.lose_power(2, 3)
            cut_off(cluster, 1)
            cluster.start(2, 3)
            reading.proceed(2, until=lambda: {cluster.role(2), cluster.role(3)} & {"leader"} != set())
            reading.put("2", at=cluster.leader())
            reading.proceed(0.3)


@pytest.mark.slow
def test_lease_under_pause_with_delayed_timeout_now() -> None:
    """A transfer fails, for its target hears nothing. The leader has its lease again when the target gets the order after all:
    it may stand, and who has granted the lease since does not vote for it."""
    for seed in range(4):
        with leased(seed, leader=1) as (cluster, reading):
            cluster.hold(1, 2, one_way=True)
            failed = cluster.spawn(lambda node: node.transfer(2, timeout_s=5), at=1)
            with pytest.raises(TransferFailed):
                failed.result()
            cluster.advance(0.3)
            assert reading.is_at_once
            cluster.cut(2, 1, one_way=True).cut(3, 1, one_way=True).release(1, 2, one_way=True)
            reading.proceed(0.6)
            assert cluster.role(3) == "follower"
            assert cluster.status(3).term == cluster.status(1).term


def cut_off(cluster: Cluster, node: int) -> None:
    """Its links break, and do not come up again."""
    cluster.partition({node})
    for other in cluster.others(node):
        cluster.world.network.reset(cluster.host(node).name, cluster.host(other).name)
