"""What the monitor publishes corresponds to what the node has done, in each of its formats."""

import asyncio
import json
import socket
import threading
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.openmetrics.parser import text_string_to_metric_families as read_openmetrics
from prometheus_client.parser import text_string_to_metric_families as read_text

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.http.clients import Client1, Response, connected
from tests.monitoring.cluster import cluster
from totora import Address, ConfigurationError, Node, Settings
from totora.monitoring import Monitor

pytestmark = pytest.mark.slow


async def get(address: Address, path: str, *headers: tuple[str, str], method: str = "GET") -> Response:
    async with connected(address) as streams:
        return await Client1(*streams).request(method, path, *headers)


def values(monitor: Monitor) -> dict[str, float]:
    """The samples by name and labels."""
    return {
        metric.name + sample.suffix + "".join(sample.labels.values()): float(sample.value)
        for metric in monitor.metrics()
        for sample in metric.samples
    }


def test_metrics_count_operations(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(3, tmp_path, Settings(**TIMEOUTS)) as members:
            for _, counter in members:
                await counter.get()  # It is connected to the leader.
            leader = await eventually("a leader", lambda: members[0][0].status().leader)
            node, counter = members[leader - 1]
            monitor = Monitor(node)
            await counter.add()
            before, first_index = values(monitor), node.status().commit_index
            for _ in range(10):
                await counter.add()
            after = values(monitor)
            status = node.status()
            committed = after["totora_committed_entries_total"] - before["totora_committed_entries_total"]
            assert committed == status.commit_index - first_index >= 10  # The leader also appends notes.
            assert after["totora_applied_entries_total"] == status.applied_index
            assert after["totora_log_last_index"] == status.last_index
            assert (after["totora_roleleader"], after["totora_rolefollower"]) == (1, 0)
            assert (after["totora_has_leader"], after["totora_term"]) == (1, status.term)
            # The followers may commit all entries before the leader's own write ends.
            written = "totora_write_duration_seconds_count"
            await eventually("a write is measured", lambda: values(monitor)[written] > before[written])
            assert after["totora_commit_duration_seconds_count"] > 0
            assert after["totora_commit_duration_seconds_sum"] > 0
            assert after["totora_snapshots_total"] == 0
            await node.snapshot()
            assert values(monitor)["totora_snapshots_total"] == 1
            assert values(monitor)["totora_snapshot_size_bytes"] > 0
            other = members[leader % 3][0]
            received = f"totora_peer_received_bytes_total{leader}"
            await eventually("it has the entries", lambda: values(Monitor(other))[received] > 10 * 20)
            connected = f"totora_peer_connected{other.status().id}"
            assert values(monitor)[connected] == 1
            await other.stop()
            await eventually("it is gone", lambda: not values(monitor)[connected])

    run(scenario())


def test_failed_requests_are_counted() -> None:
    async def scenario() -> None:
        async with cluster(3) as members:
            (node, counter), *others = members
            await eventually("a leader", lambda: node.status().leader)
            for other, _ in others:
                await other.stop()
            for _ in range(3):
                with pytest.raises(Exception, match="no"):
                    await counter.add.using(timeout_s=0.2)()
                with pytest.raises(Exception, match="no"):
                    await counter.get.using(timeout_s=0.2)()
            found = values(Monitor(node))
            writes = sum(value for name, value in found.items() if "failed_requests_totalwrite" in name)
            reads = sum(value for name, value in found.items() if "failed_requests_totalread" in name)
            assert (writes, reads) == (3, 3)

    run(scenario())


def test_prometheus_can_read_both_formats() -> None:
    async def scenario() -> None:
        async with cluster(1) as [(node, counter)], Monitor(node).listen("127.0.0.1:0") as address:
            await counter.add()
            text = await get(address, "/metrics")
            assert text.headers["content-type"].startswith("text/plain; version=0.0.4")
            families = {family.name: family for family in read_text(text.data.decode())}
            assert families["totora_committed_entries"].type == "counter"
            open_ = await get(address, "/metrics", ("accept", "application/openmetrics-text; version=1.0.0"))
            assert open_.headers["content-type"].startswith("application/openmetrics-text")
            names = {family.name for family in read_openmetrics(open_.data.decode())}  # type: ignore[no-untyped-call]
            assert names >= {"totora_write_duration_seconds", "totora_node", "totora_queue_length"}
            registry = CollectorRegistry()
            registry.register(Monitor(node))
            assert registry.get_sample_value("totora_term") == node.status().term

    run(scenario())


def test_node_stays_ready_until_it_has_long_been_cut_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with cluster(3, tmp_path) as members:
            node, counter = members[0]
            async with Monitor(node).listen("127.0.0.1:0") as address:
                await counter.add()
                while (status := (await get(address, "/readyz")).status) != 200:
                    assert status == 503  # The probe waits only briefly for the leader.
                for other, _ in members[1:]:
                    await other.stop()
                monkeypatch.setattr("totora.monitoring.health.CUT_OFF_S", 4 * HANG_S)
                await eventually("it has no leader", lambda: node.status().leader is None)
                assert (await get(address, "/readyz")).status == 200
                monkeypatch.setattr("totora.monitoring.health.CUT_OFF_S", 0.1)
                monkeypatch.setattr("totora.monitoring.health.CUT_OFF_ELECTIONS", 0)
                response = await get(address, "/readyz")
                assert (response.status, b"has known no leader" in response.data) == (503, True)
                assert (await get(address, "/livez")).status == 200
                await node.stop()
                assert (await get(address, "/readyz")).status == 503
                assert (await get(address, "/livez")).status == 503

    run(scenario())


@pytest.mark.parametrize("leads", [False, True])
def test_removed_node_is_alive_but_not_ready(leads: bool) -> None:
    async def scenario() -> None:
        async with cluster(3, settings=Settings(**TIMEOUTS)) as members:
            await members[0][1].add()
            leader = await eventually("a leader", lambda: members[0][0].status().leader)
            id = leader if leads else leader % 3 + 1
            node, monitor = members[id - 1][0], Monitor(members[id - 1][0])
            while (status := (await monitor.answer("GET", "/readyz", {})).status) != 200:
                assert status == 503  # The probe waits only briefly for the leader.
            await members[id % 3][0].members.remove(id)
            await eventually("it knows of its removal", lambda: node.status().member is None)
            async with monitor.listen("127.0.0.1:0") as address:
                response = await get(address, "/readyz")
                assert (response.status, b"was removed from the cluster" in response.data) == (503, True)
                assert (await get(address, "/livez")).status == 200

    run(scenario())


def test_node_that_finds_no_leader_is_not_ready() -> None:
    async def scenario() -> None:
        nodes = free_addresses(3)
        async with (
            Node(1, nodes, entry_type=str, data_dir=":memory:") as node,
            Monitor(node).listen("127.0.0.1:0") as address,
        ):
            response = await get(address, "/readyz")
            assert response.status == 503
            assert b"no leader has answered since the start" in response.data
            assert (await get(address, "/livez")).status == 200

    run(scenario())


def test_monitor_is_read_only() -> None:
    async def scenario() -> None:
        async with cluster(1) as [(node, _)], Monitor(node).listen("127.0.0.1:0") as address:
            assert (await get(address, "/status", method="POST")).status == 405
            assert (await get(address, "/v3/kv/put")).status == 404
            assert json.loads((await get(address, "/status")).data)["id"] == 1
            assert "default-src 'none'" in (await get(address, "/")).headers["content-security-policy"]

    run(scenario())


def test_other_hosts_need_permission() -> None:
    async def scenario() -> None:
        async with cluster(1) as [(node, _)]:
            with pytest.raises(ConfigurationError, match="insecure_plaintext"):
                async with Monitor(node).listen("0.0.0.0:0"):
                    pass

    run(scenario())


def test_asgi_application() -> None:
    from fastapi import FastAPI

    async def scenario() -> None:
        async with cluster(1) as [(node, _)]:
            app = FastAPI()
            app.mount("/totora", Monitor(node))
            sent: list[dict[str, Any]] = []

            async def send(message: Any) -> None:
                sent.append(message)

            async def receive() -> Any:
                return {"type": "http.request", "body": b"", "more_body": False}

            for path in "/totora/status", "/totora/", "/totora/metrics":
                scope: dict[str, Any] = {
                    "type": "http",
                    "method": "GET",
                    "path": path,
                    "headers": [],
                    "query_string": b"",
                }
                await app({**scope, "root_path": "", "server": ("x", 80), "scheme": "http"}, receive, send)
            assert [message["status"] for message in sent if "status" in message] == [200, 200, 200]

    run(scenario())


def test_collector_and_routes_work_in_every_phase(caplog, monkeypatch):
    monkeypatch.setattr("totora.monitoring.health.ASK_S", HANG_S)
    node, registry = (
        Node(1, free_addresses(1), entry_type=str, data_dir=":memory:"),
        CollectorRegistry(auto_describe=True),
    )
    registry.register(monitor := Monitor(node))

    def observed():
        paths = "/livez", "/readyz", "/status", "/cluster", "/metrics"
        codes = {asyncio.run(monitor.answer("GET", path, {})).status for path in paths}
        return registry.get_sample_value("totora_up"), codes

    assert observed() == (0, {503})
    with node:
        node.wait(node.propose, "hello")
        assert observed() == (1, {200})
        assert registry.get_sample_value("totora_event_loop_lag_seconds_count") is not None
        node.metric_sources["broken"] = lambda _: list[Any]().pop()
        assert registry.get_sample_value("totora_up") == 0
        assert "IndexError" in caplog.text
    assert observed() == (0, {503})


def test_first_request_gets_history_problems_and_addresses():
    async def scenario():
        async with cluster(3) as [(node, counter), _, (stopped, _)]:
            await counter.add()
            host, port = stopped.address
            await stopped.stop()
            await eventually("a record", lambda: any(each.entries_per_s for each in node.history()))
            await eventually("a write", lambda: any(each.write_s for each in node.history()))
            state = json.loads((await Monitor(node).answer("GET", "/cluster", {})).body)
            assert any(each["write_s"] for each in state["history"])
            assert state["addresses"]["3"] == f"{host}:{port}"
            assert "node 3: connection refused" in state["problems"]

    run(scenario())


def test_collector_repeats_a_read_that_a_change_interrupted():
    errors = [RuntimeError("dictionary changed size during iteration")]

    def source(_):
        if errors:
            raise errors.pop()
        return ()

    with Node(1, free_addresses(1), entry_type=str, data_dir=":memory:") as node:
        node.metric_sources["changing"] = source
        assert "totora_term" in {family.name for family in Monitor(node).collect()}


def test_plain_with_serves_before_during_and_after_the_life_of_a_node() -> None:
    def status_of(path: str) -> int:
        return run(get(address, path)).status

    node = Node(1, free_addresses(1), entry_type=str, data_dir=":memory:")
    with Monitor(node).listen(free_addresses(1)[1]) as address:
        assert status_of("/readyz") == 503
        with node:
            node.wait(node.propose, "a")
            assert {status_of(path) for path in ("/livez", "/readyz", "/metrics", "/cluster")} == {200}
            with pytest.raises(OSError, match="in use"), Monitor(node).listen(address):
                pass
        assert status_of("/readyz") == 503
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(address)
    assert "totora-monitor" not in [each.name for each in threading.enumerate()]
