"""Tests the execution of commands when it is interrupted, or when there are very many."""

import asyncio

from totora import Settings
from totora.aio.server import applier
from totora.sim import Cluster
from totora.sim.key_value import Get, KeyValue, Put


def test_snapshot_arrives_within_a_batch(monkeypatch):
    """The commands of the interrupted batch get their results from the snapshot."""
    monkeypatch.setattr(applier, "SLICE_STEPS_MAX", 4)
    with Cluster(
        3,
        machine=KeyValue,
        settings=Settings(snapshot_bytes=1_000, request_timeout_s=50, segment_bytes=1 << 16),
    ) as cluster:
        leader = cluster.start().settle().leader()
        follower = min(cluster.others(leader))
        slow = cluster.host(follower).running._applier
        turn, suspend = slow._turn, slow.suspend

        def suspend_and_continue():
            suspend()
            slow._turn = turn
            turn()

        slow._turn = lambda: None if len(slow._outcomes) > 1 else turn()
        slow.suspend = suspend_and_continue
        calls = cluster.spawn(
            lambda node: asyncio.gather(*(node.apply(Put("k", n)) for n in range(20))),
            at=follower,
        )
        cluster.expect(lambda: len(slow._outcomes) > 1, "a part of the batch is executed")
        cluster.partition({follower}, cluster.others(follower)).advance(15)
        for n in range(60):
            cluster.apply(Put("other", n), at=leader)
        cluster.heal()
        assert len(calls.result()) == 20
        assert cluster.query(Get("other"), at=follower) == 59
