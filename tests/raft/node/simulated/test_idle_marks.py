"""An idle log marks its last write as synced, so that a start reports damage in it. The marks cost a busy log nothing."""

import pytest

from totora import StorageError
from totora.sim import Cluster
from totora.sim.env.clock import MS

SYNCS_MS = pytest.mark.parametrize("sync_ms", [1, 400])

MARKED_S = {1: 0.25, 400: 2.2}
"""How long after a write its mark is synced, by the milliseconds of a sync."""


def started(cluster, sync_ms):
    cluster.start().propose("first")
    host = cluster.advance(1).host(1)
    host.writer.delay_ns = (sync_ms * MS, sync_ms * MS)
    host.disk.keeps_operations = True
    return host


def sync_count(host):
    return sum(what == "sync" for what, *_ in host.disk.operations)


@SYNCS_MS
def test_damage_in_the_last_write_of_an_idle_log_is_reported(sync_ms):
    with Cluster(1, seed=1) as cluster:
        host = started(cluster, sync_ms)
        cluster.propose("payment")
        cluster.advance(MARKED_S[sync_ms] + 0.05).kill(1)
        name = max(each for each in host.disk.list() if each.endswith(".log"))
        file = host.disk.open(name)
        offset = file.pread(file.size(), 0).index(b"payment")
        file.close()
        host.disk.flip(name, offset)
        with pytest.raises(StorageError, match=name):
            cluster.start(1)


@SYNCS_MS
@pytest.mark.parametrize("fate", ["lost", "torn"])
def test_loss_of_power_around_a_mark_loses_nothing(sync_ms, fate):
    with Cluster(1, seed=2) as cluster:
        host, values = started(cluster, sync_ms), ["first"]
        for step in range(12):
            values.append(str(step))
            host.writer.delay_ns = (sync_ms * MS, sync_ms * MS)
            cluster.propose(values[-1])
            cluster.advance(MARKED_S[sync_ms] * step / 10)
            host.lose_power(fate)
            assert cluster.start(1).settle().values(1) == values


@SYNCS_MS
def test_pause_costs_one_sync(sync_ms):
    with Cluster(1, seed=3) as cluster:
        host = started(cluster, sync_ms)
        cluster.propose("last")
        before = sync_count(host)
        cluster.advance(20)
        assert sync_count(host) == before + 1


@pytest.mark.parametrize("pause_s", [0, 0.3, 0.7])
def test_marks_do_not_delay_writes_on_a_slow_disk(pause_s):
    with Cluster(1, seed=4) as cluster:
        host = started(cluster, 400)
        before = sync_count(host)
        for _ in range(10):
            cluster.propose("value")
            cluster.advance(pause_s)
        assert sync_count(host) == before + 10


@pytest.mark.parametrize("sync_ms", [600, 900])
def test_write_that_waits_for_a_mark_deposes_no_leader(sync_ms):
    sync_s = sync_ms / 1000
    with Cluster(3, seed=6) as cluster:
        cluster.start().propose("first")
        leader = cluster.advance(1).leader()
        term, durations = cluster.status(leader).term, []
        for id in cluster.ids:
            cluster.host(id).writer.delay_ns = (sync_ms * MS, sync_ms * MS)
        for step in range(22):
            began = cluster.now
            cluster.propose("value")
            durations.append(cluster.now - began)
            cluster.advance(step * sync_s / 2 + 0.15)
        assert cluster.status(leader).term == term
        assert 1.5 * sync_s < max(durations) < 2.1 * sync_s, "a write has waited for one mark"


@pytest.mark.parametrize(("sync_ms", "pause_s"), [(1000, 2.3), (1000, 9), (2000, 4.3), (2000, 35)])
def test_very_slow_disk_gets_marks_only_after_long_pauses(sync_ms, pause_s):
    with Cluster(1, seed=7) as cluster:
        host = started(cluster, sync_ms)
        before = sync_count(host)
        for _ in range(3):
            cluster.propose("value")
            cluster.advance(pause_s)
        assert sync_count(host) == before + 3
        cluster.advance(45)
        assert sync_count(host) == before + 4


def test_failed_mark_stops_the_node():
    with Cluster(1, seed=5) as cluster:
        host = started(cluster, 1)
        cluster.propose("kept")
        host.fail_next("sync")
        cluster.expect(lambda: cluster.role(1) == "down", "it stops at the failure")
        assert cluster.start(1).settle().values(1) == ["first", "kept"]
