"""Members answer requests for keys, leases and members over gRPC and JSON, as etcd does."""

import asyncio
import json
from base64 import b64encode
from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.etcd.recorded import Recorded, recorded
from tests.etcd.serving import ask, call, serving, subscribed
from tests.http.clients import Client1, connected
from tests.machinery.sizes import sized
from totora import Address, Client, ConfigurationError, InvalidRequest
from totora.etcd import Etcd, EtcdError
from totora.etcd.wire import kv
from totora.etcd.wire.cluster import (
    DefragmentResponse,
    HashKVRequest,
    HashKVResponse,
    MemberListRequest,
    MemberListResponse,
    MoveLeaderRequest,
    MoveLeaderResponse,
    StatusRequest,
    StatusResponse,
)

pytestmark = pytest.mark.slow

IGNORED = {"cluster_id", "member_id", "raft_term"}


def compared(answer: Any) -> Any:
    """An answer without the parts that differ between clusters."""
    if isinstance(answer, dict):
        return {name: compared(value) for name, value in answer.items() if name not in IGNORED}
    return [compared(value) for value in answer] if isinstance(answer, list) else answer


async def replay(address: Address, requests: Iterable[Recorded]) -> None:
    """Send recorded requests, and compare the answers with those of etcd."""
    async with connected(address) as streams:
        client = Client1(*streams)
        for request in requests:
            body = json.dumps(request.body).encode()
            response = await client.request("POST", request.path, body=body)
            answer = json.loads(response.data)
            if response.status != 200:
                assert answer["error"] == answer["message"]
                answer = [answer["code"], answer["message"]]
            answer = compared(answer)
            if request.path.endswith("timetolive") and response.status == 200:
                answer.pop("TTL", None)
            if request.path.endswith("lease/leases"):
                answer.get("leases", []).sort(key=str)
            assert (response.status, answer) == (request.status, request.answer), request


@pytest.mark.parametrize("count", [1, 3])
def test_gateway_responses_match_etcd(count: int) -> None:
    """With three members, a follower answers."""

    async def scenario() -> None:
        async with serving(count) as members:
            leader = await eventually("a leader", lambda: members[0].node.status().leader)
            await replay(members[leader % count].address, islice(recorded(1), sized(small=200, large=1_500)))

    run(scenario())


def test_answers_stay_the_same_after_restarts(tmp_path: Path) -> None:
    """The members restart several times, with and without new snapshots."""

    async def scenario() -> None:
        nodes = free_addresses(3)
        requests = recorded(2)
        for part in range(4):
            async with serving(nodes=nodes, data_dir=tmp_path) as members:
                await replay(members[part % 3].address, islice(requests, sized(small=50, large=400)))
                if part % 2:
                    await asyncio.gather(*(member.node.snapshot() for member in members))

    run(scenario())


def test_grpc_calls_get_responses_and_errors() -> None:
    async def scenario() -> None:
        async with serving() as [member]:
            put = await call(member.address, "KV/Put", kv.PutRequest(key=b"a", value=b"1"), kv.PutResponse)
            assert isinstance(put, kv.PutResponse)
            assert put.header is not None
            assert (put.header.revision, put.header.member_id) == (2, 1)
            assert put.header.cluster_id > 0 < put.header.raft_term
            read = await call(member.address, "KV/Range", kv.RangeRequest(key=b"a"), kv.RangeResponse)
            assert isinstance(read, kv.RangeResponse)
            assert [pair.value for pair in read.kvs] == [b"1"]
            old = kv.RangeRequest(key=b"a", revision=9)
            error = 11, "etcdserver: mvcc: required revision is a future revision"
            assert await call(member.address, "KV/Range", old, kv.RangeResponse) == error
            assert await call(member.address, "KV/Nothing", old, kv.RangeResponse) == (
                12,
                "unknown method /etcdserverpb.KV/Nothing",
            )
            refused = await call(member.address, "KV/Range", b"\xff", kv.RangeResponse)
            assert isinstance(refused, tuple)
            assert refused[0] == 13

    run(scenario())


@pytest.mark.parametrize("size", [1_000_000, 1_500_000])
def test_requests_up_to_the_limit_work(size: int) -> None:
    """They are larger than an entry of the log."""

    async def scenario() -> None:
        async with serving() as [member]:
            value = bytes(range(250)) * (size // 250)
            put = await call(member.address, "KV/Put", kv.PutRequest(key=b"a", value=value), kv.PutResponse)
            assert isinstance(put, kv.PutResponse)
            text = {"key": "Yg==", "value": b64encode(value).decode()}
            assert await ask(member.address, "/v3/kv/put", text) == (200, {})
            for key in b"a", b"b":
                found = await member.kv.get(key)
                assert found is not None
                assert found.value == value

    run(scenario())


def test_reading_transaction_keeps_the_order_of_calls() -> None:
    async def scenario() -> None:
        async with serving() as [member]:
            store = member.kv
            calls = store.put("a", "1"), store.txn([], [kv.RangeRequest(key=b"a")]), store.put("a", "2")
            _, read, _ = await asyncio.gather(*calls)
            assert [each.value for each in read.responses[0].response_range.kvs] == [b"1"]

    run(scenario())


def test_larger_requests_are_refused() -> None:
    async def scenario() -> None:
        async with serving() as [member]:
            error = 3, "etcdserver: request is too large"
            large = kv.PutRequest(key=b"a", value=bytes(1_600_000))
            assert await call(member.address, "KV/Put", large, kv.PutResponse) == error
            text = {"key": "Yg==", "value": b64encode(bytes(1_600_000)).decode()}
            status, answer = await ask(member.address, "/v3/kv/put", text)
            assert (status, answer["code"], answer["message"]) == (400, *error)
            async with subscribed(member.address, "KV/Put") as stream:
                stream.announce(2_200_000)
                assert (await stream.refused())["grpc-status"] == "8"
            status, answer = await ask(member.address, "/v3/kv/put", bytes(5_000_000))
            assert (status, answer["code"], answer["message"]) == (400, *error)

    run(scenario())


@pytest.mark.parametrize(
    ("path", "body", "status"),
    [
        ("/v3/kv/put", b"{", 400),
        ("/v3/kv/put", b"[]", 400),
        ("/v3/kv/put", {"key": "?"}, 400),
        ("/v3/kv/put", {"key": 5}, 400),
        ("/v3/kv/put", {"key": "YQ==", "lease": "x"}, 400),
        ("/v3/kv/put", {"key": "YQ==", "lease": 1e30}, 400),
        ("/v3/kv/put", {"key": "YQ==", "unknown": 1}, 200),
        ("/v3beta/kv/put", {"key": "YQ=="}, 200),
        ("/v3/maintenance/hash", {}, 200),
        ("/v3/kv/put", b'{"key": "YQ=="}' * 2, 400),
        ("/v3/kv/txn", {"success": [{"request_put": {"key": "YQ=="}, "request_txn": {}}]}, 400),
        ("/v3/kv/txn", {"compare": [{"key": "YQ==", "version": 0, "value": ""}]}, 400),
        ("/v3/watch", {"create_request": {}, "cancel_request": {}}, 400),
        ("/v3/watch", b"{} {", 400),
        pytest.param("/v3/watch", b"{}" * 2_000, 400, id="too many requests"),
        ("/v3/kv/nothing", {}, 404),
        ("/v2/keys", {}, 404),
    ],
)
def test_gateway_refuses_bad_requests(path: str, body: object, status: int) -> None:
    async def scenario() -> None:
        async with serving() as [member]:
            found, answer = await ask(member.address, path, body)
            assert found == status
            assert status == 200 or answer["message"]

    run(scenario())


def test_full_store_rejects_writes() -> None:
    async def scenario() -> None:
        async with serving(quota_bytes=1_000) as [member]:
            put = kv.PutRequest(key=b"a", value=bytes(600))
            assert isinstance(await call(member.address, "KV/Put", put, kv.PutResponse), kv.PutResponse)
            error = 8, "etcdserver: mvcc: database space exceeded"
            assert await call(member.address, "KV/Put", put, kv.PutResponse) == error
            # The quota includes the history. It is removed soon after a compaction, without further requests.
            await member.kv.delete("a")
            await member.kv.compact(await member.kv.put("b", ""))
            await eventually("space", lambda: member.kv.machine.size_bytes < 100)
            assert isinstance(await call(member.address, "KV/Put", put, kv.PutResponse), kv.PutResponse)

    run(scenario())


def test_warning_comes_before_the_store_is_full(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        async with serving(quota_bytes=1_000) as [member]:
            for number in range(9):
                put = kv.PutRequest(key=b"%d" % number, value=bytes(92))
                assert isinstance(await call(member.address, "KV/Put", put, kv.PutResponse), kv.PutResponse)

    run(scenario())
    [warning] = [record for record in caplog.records if record.__dict__.get("event") == "quota_near"]
    assert 800 < warning.__dict__["fields"]["used_bytes"] < 1_000


def test_lease_expiry_deletes_keys() -> None:
    async def scenario() -> None:
        async with serving() as [member]:
            granted = await call(
                member.address, "Lease/LeaseGrant", kv.LeaseGrantRequest(ttl=100), kv.LeaseGrantResponse
            )
            assert isinstance(granted, kv.LeaseGrantResponse)
            assert (granted.id > 0, granted.ttl) == (True, 100)
            await member.kv.put("a", "1", lease=granted.id)
            async with subscribed(member.address, "Lease/LeaseKeepAlive") as stream:
                for id, ttl in (granted.id, 100), (5, 0):
                    stream.send(kv.LeaseKeepAliveRequest(id=id))
                    renewed = await stream.next(kv.LeaseKeepAliveResponse)
                    assert (renewed.id, renewed.ttl) == (id, ttl)
                assert (await stream.end())["grpc-status"] == "0"
            status, answer = await ask(member.address, "/v3/lease/keepalive", {"ID": "5"})
            assert (status, answer["result"]["ID"]) == (200, "5")
            await member.kv.revoke(granted.id)
            assert await member.kv.get("a") is None

    run(scenario())


@pytest.mark.parametrize(
    ("path", "request_", "field"),
    [
        (b"watch", b'{"create_request": {"key": "YQ==", "watch_id": %d}}', "watch_id"),
        (b"lease/keepalive", b'{"ID": %d}', "ID"),
    ],
)
def test_json_streams_take_several_requests(path, request_, field):
    async def scenario():
        async with serving() as [member], connected(member.address) as (reader, writer):
            body = request_ % 1 + request_ % 2 + b"\n" + request_ % 3
            writer.write(
                b"POST /v3/%s HTTP/1.1\r\nhost: a\r\ncontent-length: %d\r\n\r\n%s" % (path, len(body), body)
            )
            for id in "123":
                await reader.readuntil(b'{"result":')
                assert json.loads((await reader.readline())[:-2])[field] == id

    run(scenario())


def test_time_to_live_uses_the_current_time():
    async def scenario():
        async with serving() as [member]:
            lease = await member.kv.grant(1_000_000)
            await eventually("the last write", lambda: member.kv.machine.members)
            before_ns = member.kv.machine.log_age_ns
            _, answer = await ask(member.address, "/v3/lease/timetolive", {"ID": str(lease)})
            assert member.kv.machine.log_age_ns > before_ns
            assert 0 < int(answer["TTL"]) < 1_000_000

    run(scenario())


def test_member_list_has_client_urls() -> None:
    async def scenario() -> None:
        async with serving(3) as members:
            urls = {f"http://127.0.0.1:{member.address[1]}" for member in members}
            for is_linearizable in True, False:
                request = MemberListRequest(linearizable=is_linearizable)
                while True:
                    listed = await call(members[1].address, "Cluster/MemberList", request, MemberListResponse)
                    assert isinstance(listed, MemberListResponse)
                    if {url for member in listed.members for url in member.client_urls} == urls:
                        break
                assert [member.id for member in listed.members] == [1, 2, 3]
                assert all(member.peer_urls for member in listed.members)

    run(scenario())


def test_maintenance_calls_are_answered() -> None:
    async def scenario() -> None:
        async with serving(3, long_timeouts=True) as members:
            for member in members:
                await member.kv.get("a")  # A transfer is refused until its target is connected.
            leader = await eventually("a leader", lambda: members[0].node.status().leader)
            address = members[0].address
            other = leader % 3 + 1
            moved = await call(
                address, "Maintenance/MoveLeader", MoveLeaderRequest(target_id=other), MoveLeaderResponse
            )
            assert isinstance(moved, MoveLeaderResponse)
            await eventually("another leader", lambda: members[0].node.status().leader == other)
            status = await call(address, "Maintenance/Status", StatusRequest(), StatusResponse)
            assert isinstance(status, StatusResponse)
            assert (status.version, status.leader, status.errors) == ("3.6.14", other, [])
            assert isinstance(
                await call(address, "Maintenance/Defragment", StatusRequest(), DefragmentResponse),
                DefragmentResponse,
            )
            await members[0].kv.put("a", "1")
            await eventually("all have it", lambda: all(each.kv.machine.revision == 2 for each in members))
            hashes = [
                await call(member.address, "Maintenance/HashKV", HashKVRequest(), HashKVResponse)
                for member in members
            ]
            assert isinstance(hashes[0], HashKVResponse)
            assert hashes[0].hash
            assert {each.hash for each in hashes if isinstance(each, HashKVResponse)} == {hashes[0].hash}

    run(scenario())


def test_health_needs_a_majority() -> None:
    async def scenario() -> None:
        async with serving(3, timeout_s=1) as members:
            address = members[0].address
            while (healthy := await ask(address, "/health", method="GET"))[0] == 503:
                pass  # The election can take longer than the timeout.
            assert healthy == (200, {"health": "true", "reason": ""})
            assert (await ask(address, "/version", method="GET"))[1]["etcdserver"] == "3.6.14"
            await members[1].node.stop()
            await members[2].node.stop()
            status, answer = await ask(address, "/health", method="GET")
            assert (status, answer["health"]) == (503, "false")

    run(scenario())


def test_client_cannot_serve() -> None:
    async def scenario() -> None:
        async with serving() as [member]:
            nodes = {1: member.node.address}
            async with Client(nodes, objects=[kv := Etcd()]):
                assert await kv.put("a", "1") == 2
                with pytest.raises(ConfigurationError, match="a client cannot serve"):
                    async with kv.listen("127.0.0.1:0"):
                        pass
                with pytest.raises(EtcdError, match="requested lease not found"):
                    await kv.put("a", "1", lease=7)

    run(scenario())


def test_unencrypted_traffic_needs_permission() -> None:
    with pytest.raises(ConfigurationError, match="insecure_plaintext"):
        Etcd().listen("10.0.0.1:2379")


@pytest.mark.parametrize("number", [1 << 63, (1 << 64) + 1, -(1 << 63) - 1, 2.5])
def test_python_calls_refuse_invalid_numbers(number):
    async def scenario():
        async with serving() as [(_, store, _)]:
            for request in (
                lambda: store.grant(number),
                lambda: store.revoke(number),
                lambda: store.compact(number),
                lambda: store.get("a", revision=number),
                lambda: store.txn([kv.Compare(key=b"a", version=number)]),
                lambda: store.txn([], [kv.PutRequest(b"a", lease=number)]),
                lambda: anext(store.watch(revision=number)),
            ):
                with pytest.raises(InvalidRequest, match="numbers must be integers"):
                    await request()

    run(scenario())


def test_python_transactions_are_checked():
    async def scenario():
        async with serving() as [(_, store, _)]:
            put = kv.PutRequest(b"a", b"1")
            for compare, request, message in (
                ([], kv.PutRequest(b"a", 0), "value must be bytes"),
                ([put], put, "not PutRequest"),
                ([kv.Compare(key=b"a", value=b"1")], put, "CompareTarget.VALUE"),
                ([], kv.TxnRequest([kv.Compare(key=b"a", mod_revision=2)], [put]), "CompareTarget.MOD"),
                ([], kv.RequestOp(request_txn=kv.TxnRequest([kv.Compare(key=b"a", lease=2)])), "LEASE"),
            ):
                with pytest.raises(InvalidRequest, match=message):
                    await store.txn(compare, [request])
            nested = kv.TxnRequest(success=[put, kv.RequestOp(request_put=kv.PutRequest(b"b"))])
            await store.txn([kv.Compare(key=b"a", create_revision=0)], [nested])
            is_one = kv.Compare(key=b"a", target=kv.CompareTarget.VALUE, value=b"1")
            await store.txn([is_one], [kv.PutRequest(b"c", "")])
            assert [each.key async for each in store.items()] == [b"a", b"b", b"c"]

    run(scenario())


def test_python_transactions_accept_absent_fields():
    async def scenario():
        async with serving() as [(_, store, _)]:
            inner = kv.TxnRequest(None, [kv.RequestOp(request_put=kv.PutRequest(b"a"))], None)
            await store.txn([], [kv.TxnRequest(None, [kv.RequestOp(request_txn=inner)], None)])
            is_first = kv.Compare(key=b"a", target=None, version=1)
            answer = await store.txn([is_first], [kv.RangeRequest(b"a", range_end=False)])
            assert answer.responses[0].response_range.count == 1

    run(scenario())
