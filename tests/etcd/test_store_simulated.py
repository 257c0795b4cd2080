"""The replicas of the store stay equal under faults, while leases end and the history is compacted.

The simulated cluster compares the results and states of all replicas, also after a restart from a snapshot.
"""

import random
from contextlib import suppress

import pytest

from tests.machinery.marks import marked
from tests.machinery.sizes import sized
from totora import RaftError, Settings
from totora.etcd.store import Answer, Store, keys
from totora.etcd.wire import kv
from totora.etcd.wire.message import Message
from totora.etcd.wire.protobuf import encode
from totora.sim import Cluster

pytestmark = pytest.mark.slow

NAMES = [b"a", b"b", b"c", b"d"]
LEASES = [1, 2, 3]

SHORT_LOGS = Settings(segment_bytes=4_096, snapshot_bytes=4_096)


def random_request(rng: random.Random) -> tuple[str, Message]:
    """The name of a command, and a random request for it."""
    key, lease = rng.choice(NAMES), rng.choice([0, *LEASES])
    put = kv.PutRequest(key=key, value=bytes(rng.randrange(200)), lease=lease, prev_kv=rng.random() < 0.5)
    delete = kv.DeleteRangeRequest(key=key, range_end=rng.choice([b"", b"\0"]), prev_kv=True)
    other = kv.PutRequest(key=b"other", value=key)
    branch = [kv.RequestOp(request_put=other), kv.RequestOp(request_delete_range=delete)]
    compare = kv.Compare(key=key, target=kv.CompareTarget.VERSION, result=kv.CompareResult.LESS, version=3)
    return rng.choice(
        [
            ("put", put),
            ("put", put),
            ("put", put),
            ("delete_range", delete),
            ("txn", kv.TxnRequest([compare], [kv.RequestOp(request_put=put)], branch)),
            ("compact", kv.CompactionRequest(revision=rng.randrange(1, 100))),
            ("grant", kv.LeaseGrantRequest(id=lease, ttl=rng.randrange(6))),
            ("keep_alive", kv.LeaseKeepAliveRequest(id=lease)),
            ("revoke", kv.LeaseRevokeRequest(id=lease)),
        ]
    )


@pytest.mark.parametrize("seed", marked(range(5), release_from=2))
def test_replicas_stay_equal_under_faults(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keys, "CHANGES_MAX", 8)
    with Cluster(3, seed=seed, machine=Store, settings=SHORT_LOGS) as cluster:
        store, rng = cluster.start().attach(Store()), cluster.chance
        cluster.storm(sized(small=5, large=20))
        for _ in range(sized(small=40, large=100)):
            method, request = random_request(rng)
            with suppress(RaftError):  # There is no majority at the moment.
                answer: Answer = getattr(store, method).using(timeout_s=1).wait(encode(request))
                assert answer.revision >= 1
            cluster.advance(rng.random() / 2)
        cluster.settle().advance(10)
        for id in cluster.ids:
            assert cluster.status(id).snapshot_index, "the log was replaced by snapshots"
            replica: Store = cluster.machine(id).objects["etcd"]
            assert not replica.granted, "every lease ends"
            assert not any(version.lease for version in replica.live.values()), "and its keys with it"
            assert replica.compacted > 1, "the history is limited"


def test_watches_continue_after_a_snapshot() -> None:
    """A node that was disconnected gets a snapshot instead of the log. Its watches miss nothing."""
    with Cluster(3, seed=1, machine=Store, settings=SHORT_LOGS) as cluster:
        store = cluster.start().attach(Store())
        follower = next(id for id in cluster.ids if id != cluster.leader())
        replica: Store = cluster.machine(follower).objects["etcd"]
        before, seen = replica.feed, list[tuple[int, bytes]]()

        def changed() -> None:
            feed = replica.feed
            after = seen[-1][0] if seen else 1
            seen.extend((each.revision, feed.event(each, prev_kv=True)) for each in feed.events(after))

        replica.add_listener(changed)
        for number in range(100):
            if number == 10:
                cluster.settle()
                assert len(seen) == 10
                cluster.partition({follower}, cluster.others(follower))
                before = replica.feed
            store.put.wait(encode(kv.PutRequest(b"key", b"%1000d" % number)))
            cluster.advance(0.1)  # The others take snapshots meanwhile.
        assert len(seen) == 10
        cluster.settle()
        assert replica.feed is not before, "a snapshot was restored"
        leader: Store = cluster.machine(cluster.leader()).objects["etcd"]
        assert [event for _, event in seen] == [
            leader.event(change, prev_kv=True) for change in leader.events(0)
        ]
        assert len(seen) == 100
