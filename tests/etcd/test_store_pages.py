"""Watches from Python read large revisions in pages."""

from contextlib import suppress
from random import Random

import pytest
from msgspec.structs import replace

from totora import NotYet
from totora.etcd.store import Answer, Store, watching
from totora.etcd.wire import kv
from totora.etcd.wire.protobuf import decode, encode

pytestmark = pytest.mark.slow


def whole_revisions(store, request):
    """The answer without pages."""
    answer = store.watch.direct(encode(replace(request, fragment=False, first_number=0)))
    return Answer(answer.revision, encode(decode(kv.WatchResponse, answer.body)))


@pytest.mark.parametrize("limit", ["PORTION", "PORTION_BYTES"])
@pytest.mark.parametrize("seed", range(6))
def test_pages_contain_each_event_once(limit, seed, monkeypatch):
    rng, store, cursor = Random(seed), Store(), watching.Cursor(b"a", b"b", 1)
    for _ in range(6):
        keys = [b"%c%d" % (rng.choice(b"aab"), n) for n in range(rng.randint(1, 30))]
        puts = [kv.RequestOp(request_put=kv.PutRequest(key)) for key in keys]
        store.txn.direct(encode(kv.TxnRequest(success=puts)))
        store.delete_range.direct(encode(kv.DeleteRangeRequest(b"a", b"c")))
    expected, events = decode(kv.WatchResponse, whole_revisions(store, cursor.request).body).events, []
    monkeypatch.setattr(watching, limit, 3)
    while len(events) < len(expected):
        events += (page := cursor.advance(store.watch.direct(encode(cursor.request))))
        assert len(page) <= 3
    assert events == expected != []
    monkeypatch.undo()
    with suppress(NotYet):  # A cursor within a revision first moves to its end.
        assert not cursor.advance(store.watch.direct(encode(cursor.request)))
    with pytest.raises(NotYet):
        store.watch.direct(encode(cursor.request))
