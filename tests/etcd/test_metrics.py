"""The values of the metrics that etcd's alerts and dashboards use."""

import asyncio
import gc
import os
import resource
import sys
import time

import pytest
from prometheus_client.parser import text_string_to_metric_families

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.etcd.serving import ask, call, serving, subscribed
from tests.http.clients import Client1, connected
from tests.machinery import probe
from totora import RaftError
from totora.etcd.wire import kv
from totora.etcd.wire.protobuf import encode

pytestmark = pytest.mark.slow

IMPORTED_S = time.time()


async def scrape(address):
    """Return a function that gives the sum of the samples with a name and some labels."""
    async with connected(address) as streams:
        text = bytes((await Client1(*streams).request("GET", "/metrics")).data).decode()
    samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    assert len({(each.name, str(each.labels)) for each in samples}) == len(samples), "no series is repeated"

    def value(name, **labels):
        found = [
            each.value for each in samples if each.name == name and labels.items() <= each.labels.items()
        ]
        return sum(found) if found else None

    return value


async def scrape_until(address, name, **labels):
    while not (value := await scrape(address))(name, **labels):  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    return value


def test_calls_are_counted_by_method_and_status():
    async def scenario():
        async with serving() as [member]:
            address, put = member.address, kv.PutRequest(key=b"a", value=bytes(1_000))
            future = kv.RangeRequest(key=b"a", revision=99)
            began_s = time.monotonic()
            answers = [await call(address, "KV/Put", put, kv.PutResponse) for _ in range(2)]
            elapsed_s = time.monotonic() - began_s
            assert (await call(address, "KV/Range", future, kv.RangeResponse))[0] == 11
            value = await scrape(address)
            puts = {"grpc_service": "etcdserverpb.KV", "grpc_method": "Put", "grpc_type": "unary"}
            assert value("grpc_server_started_total") == value("grpc_server_handled_total") == 3
            assert value("grpc_server_handled_total", grpc_code="OK", **puts) == 2
            assert value("grpc_server_handled_total", grpc_code="OutOfRange", grpc_method="Range") == 1
            assert value("grpc_server_handling_seconds_bucket", le="+Inf", **puts) == 2
            assert 0 < value("grpc_server_handling_seconds_sum", **puts) < elapsed_s
            requests_bytes, answers_bytes = (
                sum(len(encode(each)) for each in messages) for messages in ([put, put, future], answers)
            )
            assert value("etcd_network_client_grpc_received_bytes_total") == requests_bytes
            assert value("etcd_network_client_grpc_sent_bytes_total") == answers_bytes

            await ask(address, "/v3/kv/put", {"key": "YQ=="})
            await ask(address, "/v3/kv/put", {"key": "YQ==", "lease": 5})
            value = await scrape(address)
            assert value("grpc_server_started_total", **puts) == 4, "JSON counts too"
            assert value("grpc_server_handled_total", grpc_code="OK", **puts) == 3
            assert value("grpc_server_handled_total", grpc_code="NotFound", **puts) == 1

    run(scenario())


@pytest.mark.parametrize(("path", "method"), [("lock/lock", "Lock"), ("election/campaign", "Campaign")])
def test_waiting_for_another_client_is_no_slow_call(path, method):
    async def scenario():
        async with serving() as [member]:
            await ask(member.address, f"/v3/{path}", {"name": "YQ==", "lease": await member.kv.grant(600)})
            value = await scrape(member.address)
            assert value("grpc_server_handled_total", grpc_code="OK", grpc_method=method) == 1
            assert value("grpc_server_handling_seconds_count", grpc_method=method) is None

    run(scenario())


def test_open_streams_are_started_and_not_handled():
    watches = {"grpc_service": "etcdserverpb.Watch", "grpc_type": "bidi_stream"}
    leases = {"grpc_service": "etcdserverpb.Lease", "grpc_type": "bidi_stream"}

    def count_open(value, labels):
        return value("grpc_server_started_total", **labels) - value("grpc_server_handled_total", **labels)

    async def scenario():
        async with serving() as [member]:
            address, lease = member.address, await member.kv.grant(600)
            async with (
                subscribed(address, "Watch/Watch") as watch,
                subscribed(address, "Lease/LeaseKeepAlive") as renewals,
            ):
                watch.send(create := kv.WatchRequest(create_request=kv.WatchCreateRequest(key=b"a")))
                renewals.send(renew := kv.LeaseKeepAliveRequest(lease))
                answers = [await watch.next(kv.WatchResponse), await renewals.next(kv.LeaseKeepAliveResponse)]
                value = await scrape(address)
                assert (count_open(value, watches), count_open(value, leases)) == (1, 1)
                assert value("etcd_network_client_grpc_received_bytes_total") == len(
                    encode(create) + encode(renew)
                )
                assert value("etcd_network_client_grpc_sent_bytes_total") == sum(
                    map(len, map(encode, answers))
                )
                await renewals.end()
            value = await scrape_until(address, "grpc_server_handled_total", grpc_code="Canceled", **watches)
            assert value("grpc_server_handled_total", grpc_code="OK", **leases) == 1
            assert (count_open(value, watches), count_open(value, leases)) == (0, 0)

    run(scenario())


@pytest.mark.usefixtures("no_periodic_notes")
def test_members_that_stop_show_in_the_metrics(tmp_path):
    nodes = dict(zip((10, 11, 12), free_addresses(3).values(), strict=True))

    async def scenario():
        async with serving(nodes=nodes, data_dir=tmp_path, long_timeouts=True) as members:
            for member in members:
                await member.kv.get("a")
            leader, first, second = sorted(members, key=lambda each: each.node.status().role != "leader")
            own, other, third = (f"{each.node.status().id:x}" for each in (leader, first, second))
            await eventually("links", lambda: all(peer.linked for peer in leader.node.status().peers))
            before = await scrape(leader.address)
            await leader.kv.put("a", bytes(100_000))
            await first.kv.get("a")
            value, of_first = await scrape(leader.address), await scrape(first.address)
            assert value("etcd_server_id", server_id=own) == 1
            assert (value("etcd_server_is_leader"), of_first("etcd_server_is_leader")) == (1, 0)
            assert value("etcd_network_peer_sent_bytes_total", To=other) > 100_000
            assert of_first("etcd_network_peer_received_bytes_total", From=own) > 100_000
            assert 0 < of_first("etcd_network_peer_sent_bytes_total", To=own) < 100_000
            assert value("etcd_mvcc_db_total_size_in_bytes") > 100_000
            assert value("etcd_disk_wal_fsync_duration_seconds_bucket", le="+Inf") > 0
            assert value("etcd_disk_wal_fsync_duration_seconds_sum") == value(
                "totora_write_duration_seconds_sum"
            )
            assert value("etcd_server_proposals_failed_total") == 0

            await leader.node.transfer(int(other, 16))
            await leader.kv.get("a")
            changes = "etcd_server_leader_changes_seen_total"
            assert (await scrape(leader.address))(changes) == before(changes) + 1

            failures = "etcd_network_peer_sent_failures_total"
            await second.node.stop()
            failed = (await scrape(first.address))(failures, To=third) or 0
            while ((value := await scrape(first.address))(failures, To=third) or 0) < failed + 3:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
            active = [value("etcd_network_active_peers", Local=other, Remote=id) for id in (own, third)]
            assert active == [1, 0]

            await leader.node.stop()
            put, get = first.kv.put.using(timeout_s=0.1), first.kv.get.using(timeout_s=0.1)
            for request in (put("a", ""), get("a")):
                with pytest.raises(RaftError):
                    await request
            before = await scrape(first.address)
            waiting = asyncio.ensure_future(first.kv.put("a", ""))
            value = await scrape(first.address)
            assert value("etcd_server_proposals_pending") == before("etcd_server_proposals_pending") + 1
            assert value("etcd_server_proposals_failed_total") >= 1
            assert value("etcd_server_read_indexes_failed_total") >= 1
            waiting.cancel()

    run(scenario())


def test_return_of_the_same_leader_counts_as_in_etcd():
    async def scenario():
        async with serving() as [member]:
            await member.kv.put("a", "")
            for leader in (None, None, member.node.status().id, member.node.status().id):
                probe.runtime(member.node).measures.became(member.node.status().term, leader)
            value = await scrape(member.address)
            assert value("etcd_server_leader_changes_seen_total") == 2
            assert value("totora_leader_changes_total") == 1

    run(scenario())


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_process_metrics():
    gc.collect()  # The garbage of earlier tests may have open descriptors.

    async def scenario():
        async with serving() as [member]:
            used_s = time.process_time()
            before = await scrape(member.address)
            opened = [os.open(os.devnull, os.O_RDONLY) for _ in range(100)]
            value = await scrape(member.address)
            for descriptor in opened:
                os.close(descriptor)
            assert value("process_open_fds") - before("process_open_fds") == pytest.approx(100, abs=10)
            assert value("process_max_fds") == resource.getrlimit(resource.RLIMIT_NOFILE)[0]
            assert used_s < value("process_cpu_seconds_total") < time.process_time()
            assert 10 << 20 < value("process_resident_memory_bytes") < value("process_virtual_memory_bytes")
            began_s = value("process_start_time_seconds")
            assert IMPORTED_S - 10 * HANG_S < began_s < IMPORTED_S + 1

    run(scenario())
