"""Tests the execution of commands when it is interrupted, or when there are very many."""

import asyncio

import pytest

from tests.machinery import probe
from totora import Settings
from totora.raft.core.batch import Kind
from totora.sim import Cluster
from totora.sim.workloads.key_value import Get, KeyValue, Put
from totora.state.apply import applier


class Echo:
    def apply(self, command: int) -> int:
        return command

    query = apply


def test_commands_of_one_batch_get_their_own_results():
    with Cluster(1, machine=Echo) as cluster:
        cluster.start().settle()
        assert cluster.call(lambda node: asyncio.gather(*map(node.apply, range(3)))) == [0, 1, 2]


def test_query_waits_for_committed_commands():
    with Cluster(3, machine=KeyValue) as cluster:
        leader = cluster.start().settle().leader()
        for n in range(5):
            cluster.apply(Put("k", n), at=leader)
            assert cluster.query(Get("k"), at=min(cluster.others(leader))) == n


def test_snapshot_arrives_within_a_batch():
    """The commands of the interrupted batch get their results from the snapshot."""
    with Cluster(
        3,
        machine=KeyValue,
        settings=probe.Limits(
            limits={applier.SLICE_STEPS_MAX: 4},
            snapshot_bytes=1_000,
            request_timeout_s=50,
            segment_bytes=1 << 16,
        ),
    ) as cluster:
        leader = cluster.start().settle().leader()
        follower = min(cluster.others(leader))
        slow = probe.applier(cluster.host(follower).running)
        turn, suspend = slow._turn, slow.suspend

        def suspend_and_continue():
            suspend()
            slow._turn = turn
            turn()

        slow._turn = lambda: None if len(slow.progress.outcomes) > 1 else turn()
        slow.suspend = suspend_and_continue
        calls = cluster.spawn(
            lambda node: asyncio.gather(*(node.apply(Put("k", n)) for n in range(20))),
            at=follower,
        )
        cluster.expect(lambda: len(slow.progress.outcomes) > 1, "a part of the batch is executed")
        cluster.partition({follower}, cluster.others(follower)).advance(15)
        for n in range(60):
            cluster.apply(Put("other", n), at=leader)
        cluster.heal()
        assert len(calls.result()) == 20
        assert cluster.query(Get("other"), at=follower) == 59


@pytest.mark.slow
@pytest.mark.parametrize("limit_bytes", [100, 300])
def test_checksum_notes_fit_into_a_batch(limit_bytes):
    settings = Settings(entry_max_bytes=25, batch_max_bytes=limit_bytes, segment_bytes=1 << 16)
    with Cluster(1, machine=KeyValue, settings=settings) as cluster:
        cluster.start().settle()
        cluster.call(lambda node: asyncio.gather(*(node.apply(Put("k", n)) for n in range(limit_bytes))))
        cluster.advance(11)
        sizes = [batch.size_bytes for batch in cluster.world.written.values() if batch.kind == Kind.NOOP]
        assert max(sizes) <= limit_bytes
        assert not probe.applier(cluster.host(1).running).progress.digests, "all checksums are in the log"
