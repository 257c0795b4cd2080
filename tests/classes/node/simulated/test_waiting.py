"""Tests that waiting queries are repeated when their key changes, and only then."""

import asyncio
import pickle
from http import HTTPMethod, HTTPStatus
from uuid import UUID

import pytest

from tests.machinery import probe
from totora import NotYet, Replicated, Settings, Transactional, command, not_yet, query, wake
from totora.classes.objects import Objects
from totora.classes.ready_made import dictionary
from totora.etcd import Etcd
from totora.etcd.store import keys
from totora.objects import Barriers, Dict, Locks, Queue
from totora.sim import Cluster
from totora.sim.checks.waiting import WOKEN, check_parked
from totora.state.apply.calls import Calls

pytestmark = pytest.mark.slow


class Flags(Replicated):
    names: dict[str, None]

    @command
    def add(self, name: str, wakes: bool = True) -> None:
        self.names[name] = None
        if wakes:
            wake(self, name)

    @query
    def until(self, name: str, by: str) -> bool:
        if name in self.names:
            return True
        topics = {"key": {"key": name}, "prefix": {"prefix": name[:2]}, "object": {}, "list": {"key": []}}
        raise NotYet("not set") if by == "plain" else not_yet(self, "not set", **topics[by])


def all_objects():
    return [Flags(), Dict(str), Locks(), Queue(str, ttl_s=600), Barriers(), Etcd()]


@pytest.fixture
def cluster():
    with Cluster(1, machine=lambda: Objects(all_objects())) as cluster:
        cluster.start().leader()
        yield cluster


@pytest.fixture
def asked(monkeypatch):
    """The queries that state machines have executed."""
    queries, original = [], Calls.ask
    monkeypatch.setattr(Calls, "ask", lambda self, query: queries.append(query) or original(self, query))
    return queries


def wait_for_flag(cluster, by, *, at=1, timeout_s=1_000):
    flags = cluster.attach(Flags())
    waiting = cluster.spawn(lambda _: flags.until.using(timeout_s=timeout_s)("a/1", by), at=at)
    cluster.advance(0.1)
    return flags, waiting


@pytest.mark.parametrize(
    ("by", "repeats"),
    [("key", [0, 0, 0]), ("prefix", [0, 0, 1]), ("object", [0, 1, 1]), ("plain", [1, 1, 1])],
)
def test_query_is_repeated_for_its_topic(cluster, asked, by, repeats):
    flags, waiting = wait_for_flag(cluster, by)
    table = cluster.attach(Dict(str))
    changes = lambda _: table.put("a/1", ""), lambda _: flags.add("b/1"), lambda _: flags.add("a/2")
    for change, count in zip(changes, repeats, strict=True):
        asked.clear()
        cluster.call(change)
        assert len(asked) == count
    cluster.call(lambda _: flags.add("a/1"))
    assert waiting.result(within=0.1)


def test_writes_repeat_no_unrelated_queries(cluster, asked):
    _, table, locks, jobs, barriers, etcd = map(cluster.attach, all_objects())
    lock = locks.lock("busy", ttl_s=600)
    held = cluster.call(lambda _: lock.acquire())
    cluster.call(lambda _: etcd.put("4/key", ""))
    cluster.advance(0.1)

    async def observe():
        async for _ in locks.election("leader").observe():
            pass

    for n in range(10):
        cluster.spawn(lambda _, n=n: anext(table.watch(f"{n}/")))
        cluster.spawn(lambda _, n=n: anext(etcd.watch(f"{n}/")))
        cluster.spawn(lambda _: lock.acquire())
        cluster.spawn(lambda _: jobs.take())
        cluster.spawn(lambda _: barriers.wait("all", 99, ttl_s=600))
        cluster.spawn(lambda _: observe())
    cluster.advance(0.1)
    for change, count in (
        (lambda _: table.put("other", ""), 0),
        (lambda _: locks.lock("other").acquire(), 0),
        (lambda _: table.put("3/key", ""), 1),
        (lambda _: etcd.put("other", ""), 0),
        (lambda _: etcd.put("3/key", ""), 1),
        (lambda _: etcd.delete("4/key"), 1),
        (lambda _: held.release(), 1),
        (lambda _: jobs.put("job"), 1),
    ):
        asked.clear()
        cluster.call(change)
        cluster.advance(0.05)
        assert len(asked) == count


@pytest.mark.parametrize("by", ["key", "prefix", "object", "plain"])
def test_timeout_leaves_nothing_behind(cluster, by):
    _, waiting = wait_for_flag(cluster, by, timeout_s=1)
    with pytest.raises(NotYet, match="not set") as raised:
        waiting.result(within=1)
    assert vars(pickle.loads(pickle.dumps(raised.value))) == {}  # noqa: S301
    waiters = cluster.machine(1).objects["Flags"].__totora__.waiters
    assert not any(value for name, value in vars(waiters).items() if name != "name")
    assert probe.applier(cluster.world.hosts[1].running).calls.count == 0


def test_unhashable_key_fails_the_query(cluster):
    flags = cluster.attach(Flags())

    async def ask(_):
        with pytest.raises(TypeError, match="unhashable"):
            await flags.until("a", "list")

    cluster.call(ask)


def test_missed_wake_fails_the_simulation():
    def forget_to_wake():
        with Cluster(1, machine=Flags) as cluster:
            cluster.start().leader()
            flags, waiting = wait_for_flag(cluster, "key", timeout_s=1)
            cluster.call(lambda _: flags.add("a/1", wakes=False))
            with pytest.raises(AssertionError, match=WOKEN):
                check_parked(probe.runtime(cluster.world.hosts[1].running))
            waiting.result()

    with pytest.raises(AssertionError, match="Flags did not call wake"):
        forget_to_wake()


def test_snapshot_wakes_queries():
    settings = Settings(segment_bytes=64 << 10, snapshot_bytes=2_000)
    with Cluster(3, machine=Flags, settings=settings) as cluster:
        leader = cluster.start().leader()
        late = min(cluster.others(leader))
        flags, waiting = wait_for_flag(cluster, "key", at=late)
        cluster.partition({late}, cluster.others(late)).advance(10)
        for name in ["a/1", *["x" * 10_000] * 30]:
            cluster.call(lambda _, name=name: flags.add(name), at=leader)
        cluster.advance(1)
        assert cluster.status(leader).first_index > cluster.status(late).last_index + 1
        cluster.heal()
        assert waiting.result(within=30)


def test_idle_watches_survive_mass_expiry(cluster, monkeypatch):
    monkeypatch.setattr(dictionary, "CHANGES_MAX", 16)
    table = cluster.attach(Dict(str))
    watches = [cluster.spawn(lambda _: anext(table.watch("config/"))) for _ in range(2)]
    cluster.advance(0.1)
    cluster.call(lambda _: asyncio.gather(*(table.put(f"session/{n}", "", ttl_s=1) for n in range(100))))
    cluster.advance(2)
    assert cluster.call(lambda _: table.put("config/color", "red")) == 201
    assert [each.result(within=0.1).value for each in watches] == ["red", "red"]


def test_idle_etcd_watch_survives_compaction(cluster):
    etcd = cluster.attach(Etcd())
    watch = cluster.spawn(lambda _: anext(etcd.watch(b"a\xff")))
    cluster.advance(0.1)
    cluster.call(lambda _: asyncio.gather(*(etcd.put("b", "") for _ in range(9)), etcd.compact(10)))
    cluster.call(lambda _: etcd.put(b"a\xff\xff", "new"))
    assert watch.result(within=0.1).kv.value == b"new"


@pytest.mark.parametrize(
    ("watch_count", "batches", "size", "ttl_s"),
    [(1, [1] * 12, 1_000, 0), (20, [10] * 10, 0, 0), (1, [70], 0, 1)],
    ids=["large values", "many watches", "mass expiry"],
)
def test_idle_watch_continues_at_another_node(monkeypatch, watch_count, batches, size, ttl_s):
    monkeypatch.setattr(dictionary, "CHANGES_MAX", 64)
    monkeypatch.setattr(dictionary, "CHANGES_BYTES_MAX", 8_000)
    with Cluster(1, machine=lambda: Objects([Dict(str)])) as cluster:
        cluster.start().leader()
        table = cluster.attach(Dict(str))
        watches = [table.watch("config/") for _ in range(watch_count)]
        for watch in watches:
            cluster.spawn(lambda _, watch=watch: anext(watch))
        for count in batches:
            puts = (table.put(str(n), "x" * size, ttl_s=ttl_s) for n in range(count))
            cluster.advance(0.05).call(lambda _, puts=puts: asyncio.gather(*puts))
        cluster.advance(2).stop(1).start(1).leader()  # Now it knows as little as another node.
        cluster.call(lambda _: table.put("config/color", "red"))
        assert {each.value for each in cluster.call(lambda _: asyncio.gather(*map(anext, watches)))} == {
            "red"
        }


@pytest.mark.parametrize("compacts_first", [True, False])
def test_idle_etcd_watch_continues_at_another_node(cluster, monkeypatch, compacts_first):
    monkeypatch.setattr(keys, "PROGRESS_REVISIONS", 100 if compacts_first else 4)
    etcd = cluster.attach(Etcd())
    watch = etcd.watch("a")
    cluster.spawn(lambda _: anext(watch))
    cluster.advance(0.1).call(lambda _: asyncio.gather(*(etcd.put("b", "") for _ in range(19))))
    if compacts_first:
        cluster.call(lambda _: etcd.compact(10))
    cluster.advance(0.1).stop(1).start(1).leader()
    cluster.call(lambda _: asyncio.gather(etcd.compact(15), etcd.put("a", "new")))
    assert cluster.call(lambda _: anext(watch)).kv.value == b"new"


ITEMS = [
    "a",
    "\u00e4\n",
    HTTPMethod.GET,
    1,
    2**64 - 1,
    -(2**63),
    HTTPStatus.OK,
    UUID(int=1),
    str(UUID(int=1)),
]
TABLE_KEYS = [*ITEMS, *((item, 1) for item in ITEMS), ((UUID(int=1), "a"), 1)]
KEYS = [*TABLE_KEYS, 2**64, "\ud800", 0.5, (None,), UUID(int=1).bytes]
REPEATED = []


class Bell(Transactional):
    @command
    def ring(self, number: int) -> None:
        wake(self, KEYS[number])

    @query
    def listen(self, number: int) -> None:
        REPEATED.append(number)
        raise not_yet(self, "silent", key=KEYS[number])


def test_each_key_of_a_table_wakes_only_its_queries():
    with Cluster(1, machine=lambda: Objects([Bell()])) as cluster:
        cluster.start().leader()
        bell, numbers = cluster.attach(Bell()), range(len(KEYS))
        for number in numbers:
            cluster.spawn(lambda _, number=number: bell.listen.using(timeout_s=1_000)(number))
        cluster.advance(0.5)
        for number in numbers:
            REPEATED.clear()
            cluster.call(lambda _, number=number: bell.ring(number))
            cluster.advance(0.1)
            assert set(REPEATED) == ({number} if number < len(TABLE_KEYS) else set(numbers))
