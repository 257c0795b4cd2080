"""What the watches of a process get from its store."""

import tracemalloc

import pytest

from tests.etcd.recorded.requests import ask, put, restored
from totora.classes.objects import Objects
from totora.etcd.store import Store
from totora.etcd.wire import kv
from totora.etcd.wire.protobuf import decode
from totora.etcd.wire.status import EtcdError


def events(store: Store, after: int, *, prev_kv: bool = True) -> list[kv.Event]:
    return [decode(kv.Event, store.event(change, prev_kv=prev_kv)) for change in store.events(after)]


@pytest.mark.slow
def test_events_are_ordered_and_have_previous_values() -> None:
    store = Store()
    put(store, b"a", b"1")
    put(store, b"b", b"2")
    one = kv.RequestOp(request_put=kv.PutRequest(key=b"a", value=b"3"))
    other = kv.RequestOp(request_delete_range=kv.DeleteRangeRequest(key=b"b"))
    ask(store, "txn", kv.TxnRequest(success=[one, other]))
    put(store, b"b", b"4")

    first, second = kv.KeyValue(b"a", 2, 2, 1, b"1"), kv.KeyValue(b"b", 3, 3, 1, b"2")
    changed, again = kv.KeyValue(b"a", 2, 4, 2, b"3"), kv.KeyValue(b"b", 5, 5, 1, b"4")
    deletion = kv.KeyValue(b"b", mod_revision=4)
    expected = [
        kv.Event(kv=first),
        kv.Event(kv=second),
        kv.Event(kv=changed, prev_kv=first),
        kv.Event(kv.EventType.DELETE, deletion, second),
        kv.Event(kv=again),
    ]
    assert events(store, 0) == events(restored(store), 0) == expected
    assert events(store, 3) == expected[2:]
    assert [change.key for change in store.events(3)] == [b"a", b"b", b"b"]
    assert [change.revision for change in store.events(3)] == [4, 4, 5]
    assert events(store, 4, prev_kv=False) == expected[4:]
    assert not store.events(5)
    assert not store.events(99)


def test_watch_can_begin_at_the_compacted_revision() -> None:
    """The version before it is compacted, so the event does not contain it, whether or not it is still in memory."""
    store = Store()
    for number in range(20):
        put(store, b"a", b"%d" % number)
    ask(store, "compact", kv.CompactionRequest(revision=10))
    for each in (store, restored(store)):
        found = events(each, 9)
        assert [event.kv and event.kv.mod_revision for event in found] == list(range(10, 22))
        assert [event.prev_kv is None for event in found] == [True, *[False] * 11]
        with pytest.raises(EtcdError, match="required revision has been compacted"):
            each.events(8)


def test_listeners_are_called_after_changes() -> None:
    store, seen = Store(), list[tuple[int, int]]()
    remove = store.add_listener(lambda: seen.append((store.revision, len(store.events(0)))))
    put(store, b"a")
    ask(store, "delete_range", kv.DeleteRangeRequest(key=b"b"))
    put(store, b"b")
    assert seen == [(2, 1), (3, 2)]
    ask(store, "grant", kv.LeaseGrantRequest(id=1, ttl=5))
    put(store, b"c", lease=1)
    store.pass_time(5_000_000_000)
    assert seen[2:] == [(4, 3), (5, 4)]
    remove()
    put(store, b"d")
    assert len(seen) == 4


def test_watches_never_see_empty_state_during_restore() -> None:
    """A running node resets the state first, in another thread than the watches."""
    store, other, seen = Store(), Store(), list[int]()
    for number in range(9):
        put(store, b"a", b"%d" % number)
    put(other, b"a")
    machine = Objects([other])
    machine.bind(object())  # type: ignore[arg-type]
    other.add_listener(lambda: seen.append(other.revision))
    machine.restore(Objects([store]).snapshot())
    assert seen == [10]
    assert events(other, 2) == events(store, 2)


@pytest.mark.slow
def test_python_watch_needs_little_more_memory_than_its_answer() -> None:
    store = Store()
    for number in range(2_000):
        put(store, b"%d" % number, b"")
    ask(store, "delete_range", kv.DeleteRangeRequest(b"\0", b"\0"))
    tracemalloc.start()
    try:
        answer = ask(store, "watch", kv.WatchCreateRequest(b"\0", b"\0", store.revision))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert decode(kv.WatchResponse, answer.body).events == events(store, store.revision - 1, prev_kv=False)
    assert peak_bytes < 3 * len(answer.body)
