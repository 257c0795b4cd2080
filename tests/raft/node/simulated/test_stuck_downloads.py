"""A follower that downloads a snapshot never fills the leader's disk, and a slow download still succeeds."""

import random
from contextlib import contextmanager

import msgspec
import pytest

from tests.machinery import probe
from totora import ChangeFailed, Settings
from totora.sim import Cluster

pytestmark = pytest.mark.slow

KIB = 1024
SMALL = Settings(snapshot_bytes=128 * KIB, segment_bytes=64 * KIB, heartbeat_s=0.25)


class Put(msgspec.Struct):
    key: int
    value: bytes


class Blobs:
    def __init__(self):
        self.values = {}

    def apply(self, command: Put) -> None:
        self.values[command.key] = command.value

    def query(self, _: None) -> int:
        return len(self.values)

    def snapshot(self):
        return iter([msgspec.msgpack.encode(self.values)])

    def restore(self, parts):
        self.values = msgspec.msgpack.decode(b"".join(parts))


def write(cluster, count, pause_s=0.0, size_kib=50, key=0):
    for _ in range(count):
        cluster.apply(Put(key, random.Random(key).randbytes(size_kib * KIB)), at=1)
        cluster.advance(pause_s)


def compact(cluster):
    for _ in range(3):
        write(cluster, 1, size_kib=1)
        cluster.call(lambda node: node.snapshot(), at=1)


@contextmanager
def left_behind(state_kib=50):
    """Node 1 leads. Node 3 is stopped, and will need a snapshot."""
    with Cluster(3, seed=1, machine=Blobs, settings=SMALL) as cluster:
        cluster.start().leader()
        cluster.transfer(1)
        cluster.kill(3)
        for key in range(state_kib // 50):
            write(cluster, 1, key=1 + key)
        compact(cluster)
        yield cluster


def stall(cluster):
    cluster.world.network.stall_bulk(cluster.host(3).name)
    cluster.start(3)


def drop_large_packets(cluster):
    line(cluster).mtu_bytes = 1_300
    cluster.start(3)


def hang_disk(cluster):
    probe.runtime(cluster.start(3).host(3).running).ports.keeper.stall()


def line(cluster):
    return cluster.world.network.link(cluster.host(1).name, cluster.host(3).name)


@pytest.mark.parametrize("impair", [stall, drop_large_packets, hang_disk])
def test_log_is_not_kept_for_a_stuck_download(impair):
    with left_behind() as cluster:
        impair(cluster)
        write(cluster, 30, 1)
        compacted_index, faults = cluster.status(2).first_index, set()
        for _ in range(10):
            write(cluster, 1, 1)
            faults.update(cluster.status(1).faults)
        assert cluster.status(1).first_index >= compacted_index
        assert any("replicating to node 3" in each for each in faults)
        cluster.kill(3)


@pytest.mark.parametrize("pause_s", [0, 0.2])
def test_download_ends_before_the_leaders_disk_is_full(pause_s):
    with left_behind(300) as cluster:
        line(cluster).bytes_per_s = 16 * KIB
        cluster.start(3).expect(lambda: cluster.host(1).raft.offered, "the download begins")
        cluster.host(1).fill_disk(3_000 * KIB)
        write(cluster, 80, pause_s)
        assert not {"disk_short", "snapshot_failed", "failed"} & {each[2] for each in cluster.world.log}
        assert any("while node 3 downloaded" in each for each in cluster.status(1).faults)
        line(cluster).bytes_per_s = None
        cluster.restart(3).advance(5)
        assert cluster.status(1).faults == ()


def test_slow_download_keeps_the_log_and_shows_its_progress():
    """Its last four chunks need no further request, and take longer than the leader waits for a stuck download."""
    with left_behind(1_000) as cluster:
        line(cluster).bytes_per_s = 18 * KIB
        cluster.start(3).expect(lambda: cluster.status(3).download, "the download begins")
        (offered,), shown = cluster.host(1).raft.offered, set()
        while download := cluster.status(3).download:
            shown.add(download)
            compact(cluster)
            assert cluster.status(1).first_index <= offered.last_included_index + 1
            cluster.advance(10)
        assert shown == {(chunks * 256 * KIB, offered.size_bytes) for chunks in range(4)}
        assert cluster.status(3).applied_index == cluster.status(1).commit_index


@pytest.mark.parametrize("rate_kib", [12, 6])
def test_download_succeeds_if_its_chunks_are_so_slow_that_they_are_requested_again(rate_kib):
    with left_behind(1_100) as cluster:
        line(cluster).bytes_per_s = rate_kib * KIB
        index = cluster.start(3).status(1).commit_index
        while cluster.status(3).applied_index < index:
            assert cluster.now < 5 * 1_100 / rate_kib
            compact(cluster.advance(40))
        line(cluster).bytes_per_s = None
        cluster.restart(3)


@pytest.mark.parametrize("impair", [stall, drop_large_packets])
def test_promotion_of_a_stuck_learner_gives_up(impair):
    with left_behind() as cluster:
        cluster.call(lambda node: node.members.demote(3), at=1)
        impair(cluster)
        promotion = cluster.advance(2).spawn(lambda node: node.members.promote(3, timeout_s=99), at=1)
        write(cluster, 20, 1)
        assert isinstance(promotion.error, ChangeFailed)
        assert "node 3 has made no progress" in str(promotion.error)
