"""Invalid requests get etcd's code and text, and change nothing."""

from itertools import product

import pytest

from tests.etcd.recorded.requests import ask, put, ranged, state
from totora.etcd.store import Store
from totora.etcd.store import store as module
from totora.etcd.wire import kv
from totora.etcd.wire.message import Message
from totora.etcd.wire.protobuf import encode
from totora.etcd.wire.status import Code

KEY_EMPTY = Code.INVALID_ARGUMENT, "etcdserver: key is not provided"
KEY_TWICE = Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request"
TOO_MANY = Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request"
SORT = Code.INVALID_ARGUMENT, "etcdserver: invalid sort option"
COMPACTED = Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"
FUTURE = Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"
KEY_MISSING = Code.INVALID_ARGUMENT, "etcdserver: key not found"
LEASE_MISSING = Code.NOT_FOUND, "etcdserver: requested lease not found"

READ = kv.RequestOp(request_range=kv.RangeRequest(key=b"a"))


def sets(key: bytes, **options: bool) -> kv.RequestOp:
    return kv.RequestOp(request_put=kv.PutRequest(key=key, **options))  # type: ignore[arg-type]


def deletes(key: bytes, range_end: bytes = b"") -> kv.RequestOp:
    return kv.RequestOp(request_delete_range=kv.DeleteRangeRequest(key, range_end))


def nested(success: list[kv.RequestOp], failure: list[kv.RequestOp] | None = None) -> kv.RequestOp:
    return kv.RequestOp(request_txn=kv.TxnRequest(success=success, failure=failure or []))


def txn(*success: kv.RequestOp) -> kv.TxnRequest:
    return kv.TxnRequest(success=list(success))


@pytest.fixture
def store() -> Store:
    """A store at revision 5, compacted at revision 3, with the keys a and b."""
    store = Store()
    for key in (b"a", b"a", b"b", b"a"):
        put(store, key, key)
    assert not ask(store, "compact", kv.CompactionRequest(revision=3)).code
    return store


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "request_", "code", "text"),
    [
        ("range", kv.RangeRequest(), *KEY_EMPTY),
        ("put", kv.PutRequest(), *KEY_EMPTY),
        ("delete_range", kv.DeleteRangeRequest(range_end=b"b"), *KEY_EMPTY),
        ("txn", kv.TxnRequest(compare=[kv.Compare()]), *KEY_EMPTY),
        ("txn", txn(READ, nested([], [sets(b"")])), *KEY_EMPTY),
        ("range", kv.RangeRequest(key=b"a", sort_order=3), *SORT),  # type: ignore[arg-type]
        ("range", kv.RangeRequest(key=b"a", sort_target=-1), *SORT),  # type: ignore[arg-type]
        ("range", kv.RangeRequest(key=b"a", revision=2), *COMPACTED),
        ("range", kv.RangeRequest(key=b"a", revision=6), *FUTURE),
        ("txn", txn(sets(b"a"), kv.RequestOp(request_range=kv.RangeRequest(b"a", revision=2))), *COMPACTED),
        ("txn", txn(sets(b"a"), kv.RequestOp(request_range=kv.RangeRequest(b"a", revision=-1))), *COMPACTED),
        ("txn", txn(sets(b"a"), kv.RequestOp(request_range=kv.RangeRequest(b"a", revision=6))), *FUTURE),
        ("compact", kv.CompactionRequest(revision=3), *COMPACTED),
        ("compact", kv.CompactionRequest(revision=-9), *COMPACTED),
        ("compact", kv.CompactionRequest(revision=6), *FUTURE),
        ("txn", txn(*[READ] * 129), *TOO_MANY),
        ("txn", kv.TxnRequest(compare=[kv.Compare(key=b"a")] * 129), *TOO_MANY),
        ("txn", txn(*[READ] * 100, nested([READ] * 28)), *TOO_MANY),
        ("txn", txn(sets(b"a"), kv.RequestOp()), *KEY_MISSING),
        ("txn", txn(sets(b"a"), sets(b"c", ignore_value=True)), *KEY_MISSING),
        ("txn", txn(sets(b"a"), sets(b"b"), sets(b"a")), *KEY_TWICE),
        ("txn", txn(sets(b"a"), deletes(b"a")), *KEY_TWICE),
        ("txn", txn(deletes(b"0", b"c"), deletes(b"b", b"d"), sets(b"c")), *KEY_TWICE),
        ("txn", txn(nested([deletes(b"a", b"c")]), sets(b"b")), *KEY_TWICE),
        ("txn", txn(nested([sets(b"a")]), nested([], [sets(b"a")])), *KEY_TWICE),
        ("put", kv.PutRequest(b"a", lease=5), *LEASE_MISSING),
        ("put", kv.PutRequest(b"c", ignore_lease=True), *KEY_MISSING),
        ("revoke", kv.LeaseRevokeRequest(5), *LEASE_MISSING),
        ("grant", kv.LeaseGrantRequest(5), *LEASE_MISSING),
        ("hash_kv", encode(kv.CompactionRequest(revision=2)), *COMPACTED),
        ("hash_kv", encode(kv.CompactionRequest(revision=6)), *FUTURE),
    ],
)
def test_invalid_requests_change_nothing(
    store: Store, method: str, request_: Message | bytes, code: Code, text: str
) -> None:
    before = state(store)
    answer = ask(store, method, request_)
    assert (answer.code, answer.body.decode(), answer.revision) == (code, text, 5)
    assert state(store) == before


@pytest.mark.slow
@pytest.mark.parametrize("method", ["put", "delete_range", "txn", "range", "grant"])
@pytest.mark.parametrize("data", [b"\xff", b"\x0a\x05a", b"\x0b", b"\x08" + b"\xff" * 11])
def test_undecodable_request(store: Store, method: str, data: bytes) -> None:
    before = state(store)
    answer = ask(store, method, data)
    assert answer.code == Code.INTERNAL
    assert answer.body.startswith(b"grpc: error unmarshalling request: ")
    assert state(store) == before


def test_transaction_nesting_is_limited(store: Store) -> None:
    request = txn(sets(b"c"))
    for _ in range(100):
        request = txn(kv.RequestOp(request_txn=request))
    assert ask(store, "txn", request).code == Code.INTERNAL
    assert ranged(store).count == 2


def test_negative_numbers_mean_none(store: Store) -> None:
    assert ranged(store, limit=-1, revision=-1) == ranged(store)


def test_unknown_comparisons(store: Store) -> None:
    """etcd accepts unknown numbers: an unknown result is true, and an unknown property equals everything."""
    for compare, succeeds in [
        (kv.Compare(result=9, key=b"a", version=7), True),  # type: ignore[arg-type]
        (kv.Compare(target=9, key=b"a", version=7), True),  # type: ignore[arg-type]
        (kv.Compare(kv.CompareResult.LESS, 9, b"a", version=7), False),  # type: ignore[arg-type]
    ]:
        answer = ask(store, "txn_reads", kv.TxnRequest(compare=[compare]))
        assert (answer.body == b"\x10\x01") is succeeds


def test_query_cannot_change_keys(store: Store) -> None:
    before = state(store)
    assert ask(store, "txn_reads", txn(nested([], [sets(b"a")]))).code == Code.INTERNAL
    assert ask(store, "txn_reads", txn(nested([READ], []))).code == 0
    assert state(store) == before


@pytest.mark.slow
def test_query_cannot_change_keys_with_several_requests_in_one_operation(store: Store) -> None:
    before = state(store)
    requests = kv.RangeRequest(b"a"), kv.PutRequest(b"a"), kv.DeleteRangeRequest(b"a"), txn(READ)
    for fields in product(*((None, each) for each in requests)):
        for operation in kv.RequestOp(*fields), nested([kv.RequestOp(*fields)]):
            ask(store, "txn_reads", txn(operation))
            assert state(store) == before


def test_open_ended_delete_can_precede_put(store: Store) -> None:
    """etcd does not compare the keys of such a deletion with others. The key begins again, with another version."""
    answer = ask(store, "txn", txn(deletes(b"a", b"\0"), sets(b"b", ignore_value=True, ignore_lease=True)))
    assert not answer.code
    assert ranged(store).kvs == [kv.KeyValue(b"b", 6, 6, 1)]
    assert [change.is_deletion for change in store.events(5)] == [True, True, False]
    assert ranged(store, revision=5).count == 2


def test_unfinished_requests_are_limited(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "STAGED_BYTES_MAX", 100)
    data = encode(kv.PutRequest(b"c", bytes(50)))
    for upload in range(3):
        store.stage.direct(upload, data[:40])
    assert list(store.staged) == [1, 2]
    assert store.finish.direct(0, "put", data[40:]).code == Code.RESOURCE_EXHAUSTED
    assert store.finish.direct(1, "range", data[40:]).code == Code.UNIMPLEMENTED
    assert store.finish.direct(2, "put", data[40:]).code == 0
    assert not store.staged
    assert ranged(store).count == 3


def test_members_publish_client_urls(store: Store) -> None:
    store.announce.direct(2, "two", ["http://localhost:2379"])
    store.announce.direct(2, "two", ["http://localhost:2380"])
    assert {id: (each.name, each.client_urls) for id, each in store.members.items()} == {
        2: ("two", ("http://localhost:2380",))
    }
