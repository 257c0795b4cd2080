"""Renewals of leases are commands, but they cause no checkpoints."""

import asyncio

import pytest

from tests.classes.upgrades.bookings import release
from totora.etcd.store.store import Store
from totora.etcd.wire import kv
from totora.etcd.wire.protobuf import encode
from totora.machines import Objects
from totora.objects import Locks, Queue
from totora.sim import Cluster

pytestmark = pytest.mark.slow

Bookings = release()


def saved(cluster):
    return [cluster.status(id).snapshot_index for id in cluster.ids]


@pytest.fixture
def cluster():
    with Cluster(3, machine=lambda: Objects([Bookings(), Locks(), Queue(str), Store()])) as cluster:
        yield cluster.start().settle()


def wait_for_a_job(cluster):
    jobs = cluster.attach(Queue(str, ttl_s=4))

    async def begin(_):
        return [asyncio.ensure_future(jobs.take())]

    (task,) = cluster.call(begin, at=1)
    cluster.advance(15)
    return jobs, task


def test_waiting_worker_causes_no_checkpoints(cluster):
    jobs, task = wait_for_a_job(cluster)
    before, last_index = saved(cluster), cluster.status(1).last_index
    assert saved(cluster.advance(20)) == before
    assert cluster.status(1).last_index > last_index + 10
    cluster.call(lambda _: jobs.put("job"), at=1)
    assert min(saved(cluster.advance(8))) > last_index
    assert task.result().value == "job"


def test_clean_stop_saves_the_renewals(cluster):
    cluster.call(lambda _: cluster.attach(Locks()).lock("x", ttl_s=4).acquire(), at=1)
    before = saved(cluster.advance(15))
    assert saved(cluster.advance(10)) == before
    assert cluster.stop(3).start(3).status(3).snapshot_index > before[2]


def test_only_the_end_of_a_lease_of_etcd_is_saved(cluster):
    store = cluster.attach(Store())

    def keep_alive(seconds):
        for _ in range(seconds):
            cluster.call(lambda _: store.keep_alive(encode(kv.LeaseKeepAliveRequest(id=1))), at=1)
            cluster.advance(1)
        return saved(cluster)

    for id, ttl_s in (1, 5), (2, 25):
        request = encode(kv.LeaseGrantRequest(id=id, ttl=ttl_s))
        cluster.call(lambda _, request=request: store.grant(request), at=1)
    before = keep_alive(10)
    assert keep_alive(10) == before
    assert min(keep_alive(15)) > max(before)
