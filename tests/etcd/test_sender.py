"""Requests on their way to the store: batches of reads, and waiting for memory."""

import asyncio
import tracemalloc

import pytest

from support.waiting import run
from tests.etcd.channel import channel, framed
from tests.etcd.recorded import requests as direct
from tests.etcd.serving import serving
from totora import InvalidRequest
from totora.etcd.server import sender
from totora.etcd.store import Store
from totora.etcd.store.limits import KEY_READS_MAX, RESERVE_MORE, SMALL_BYTES
from totora.etcd.wire.kv import PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest
from totora.etcd.wire.protobuf import decode, encode
from totora.etcd.wire.status import EtcdError


@pytest.mark.slow
def test_reads_share_queries_and_get_their_own_answers():
    async def scenario():
        async with serving() as [member], channel(member.address) as client:
            values = {b"a": b"1", b"large": bytes(2 * SMALL_BYTES), b"b": b"2"}
            for key, value in values.items():
                await member.kv.put(key, value)
            assert await client.statuses("KV/Range", [framed(RangeRequest(b"a"))]) == {"0"}
            store, sizes = member.kv.machine, []
            read_keys = store.read_keys
            store.read_keys = lambda reads: sizes.append(len(reads)) or read_keys(reads)
            keys = [*values, b"", b"missing"] * 30
            calls = client.start("KV/Range", [framed(RangeRequest(key)) for key in keys])
            for key, call in zip(keys, calls, strict=True):
                assert await call.status == ("0" if key else "3")
                found = [pair.value for data in call.messages() for pair in decode(RangeResponse, data).kvs]
                assert found == ([values[key]] if key in values else [])
            assert sizes == [KEY_READS_MAX, len(keys) - KEY_READS_MAX]
            with pytest.raises(InvalidRequest):
                await read_keys([("", 0, b"")] * (KEY_READS_MAX + 1))

    run(scenario())


def test_batch_does_not_copy_values_that_it_cannot_return():
    store, size_bytes = Store(), 1 << 20
    direct.put(store, b"a", bytes(size_bytes))
    tracemalloc.start()
    try:
        [answer] = store.read_keys.direct([("", 0, encode(RangeRequest(b"a")))])
        assert tracemalloc.get_traced_memory()[1] < size_bytes
    finally:
        tracemalloc.stop()
    assert answer.code == RESERVE_MORE


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 20, 128])
def test_transaction_waits_for_the_buffer_of_its_connection(count, monkeypatch):
    clients, start = [], sender.Pending.start
    monkeypatch.setattr(sender.Pending, "start", lambda *args: clients.append(args[1]) or start(*args))

    async def scenario():
        reads = [RequestOp(RangeRequest(bytes(200)))] * count
        async with serving() as [member], channel(member.address) as client:
            for _ in range(2):  # The first one may wait until the member has caught up.
                assert await client.statuses("KV/Txn", [framed(TxnRequest([], reads, reads))]) == {"0"}
            assert [each is not None for each in clients] == [True, True]

    run(scenario())


def test_operation_with_two_requests_is_refused():
    async def scenario():
        txn = TxnRequest(success=[RequestOp(request_put=PutRequest(b"a"), request_txn=TxnRequest())])
        async with serving() as [member], channel(member.address) as client:
            assert await client.statuses("KV/Txn", [framed(txn)]) == {"3"}
            with pytest.raises(EtcdError, match="only one request"):
                await member.kv.txn([], [txn])
            assert await member.kv.get("a") is None

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["cancelled", "expired"])
def test_request_that_stops_waiting_has_no_effect(ending, monkeypatch):
    async def scenario():
        async with serving() as [member]:
            requests = sender.Sender(member.kv.machine, 1 << 30)

            def put(key):
                return requests.command("put", encode(PutRequest(key)), sender.ANYBODY)

            assert requests.small.try_acquire(None, 1 << 30)
            if ending == "expired":
                monkeypatch.setattr(sender, "WAIT_S", 0)
                with pytest.raises(EtcdError, match="too many"):
                    await put(b"a")
            else:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(put(b"a"), 0.01)
            requests.small.release(1 << 30)
            await put(b"b")
            assert [pair.key async for pair in member.kv.items()] == [b"b"]

    run(scenario())
