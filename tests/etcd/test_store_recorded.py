"""The store gives the same answers as etcd 3.6.14. `recorded/README.md` describes the recorded requests."""

import pytest

from tests.etcd.recorded import FILES, answered, encoded_request, method_of, recorded, run
from tests.etcd.recorded.requests import restored
from totora.etcd.store import Store

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("file", FILES)
def test_responses_match_etcd(file: int) -> None:
    store = Store()
    for request in recorded(file):
        assert answered(request, run(store, request)) == (request.status, request.answer), request


@pytest.mark.parametrize("file", FILES)
def test_answers_are_the_same_after_a_snapshot(file: int) -> None:
    """Every 250 requests, another object continues with a snapshot. Its watches see the same history."""
    store = Store()
    for number, request in enumerate(recorded(file)):
        if number % 250 == 249:
            store = continued(store)
        assert answered(request, run(store, request)) == (request.status, request.answer), request


@pytest.mark.parametrize("file", FILES)
def test_answers_are_the_same_for_requests_in_parts(file: int) -> None:
    store = Store()
    for upload, request in enumerate(recorded(file)):
        method, data = method_of(request), encoded_request(request)
        if method in ("put", "delete_range", "txn", "compact", "grant", "revoke"):
            third = len(data) // 3
            store.stage.direct(upload, data[:third])
            store.stage.direct(upload, data[third : 2 * third])
            answer = store.finish.direct(upload, method, data[2 * third :])
        else:
            answer = run(store, request)
        assert answered(request, answer) == (request.status, request.answer), request
    assert not store.staged


def continued(store: Store) -> Store:
    """A new store with a snapshot of this one. Its watches see the same history."""
    other = restored(store)
    assert other.hash_kv.direct(b"") == store.hash_kv.direct(b"")
    assert other.size_bytes == store.size_bytes
    after = max(store.compacted - 1, 0)
    assert [other.event(change, prev_kv=True) for change in other.events(after)] == [
        store.event(change, prev_kv=True) for change in store.events(after)
    ]
    return other
