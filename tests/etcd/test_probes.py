"""Health checks and metrics on the port for etcd's clients."""

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.etcd.serving import ask, call, serving, subscribed
from tests.http.clients import Client1, connected
from totora import Node, Settings
from totora.etcd import Etcd
from totora.etcd.wire.health import HealthCheckRequest, HealthCheckResponse, ServingStatus

pytestmark = pytest.mark.slow

PROBES = {
    "/livez": "starting learner voter alone",
    "/livez/serializable_read": "starting learner voter alone",
    "/health?serializable=true": "starting learner voter alone",
    "/health": "learner voter",
    "/readyz": "voter",
    "/readyz?exclude=non_learner&exclude=linearizable_read": "learner voter alone",
    "/readyz/linearizable_read": "learner voter",
    "/metrics": "starting learner voter alone",
}
"""The phases in which each probe succeeds."""


async def get(address, path):
    async with connected(address) as streams:
        response = await Client1(*streams).request("GET", path)
        return response.status, bytes(response.data).decode()


async def check_probes(address, phase):
    for path, phases in PROBES.items():
        if phase in phases:
            while (status := (await get(address, path))[0]) != 200:
                assert status == 503  # The timeout of the member is short.
        else:
            assert (await get(address, path))[0] == 503, (phase, path)


def test_probes_in_each_phase():
    async def scenario():
        async with serving() as [first]:
            own = free_addresses(1)[1]
            node = Node(
                2,
                {2: own},
                objects=[kv := Etcd()],
                join=True,
                settings=Settings(request_timeout_s=0.2),
                data_dir=":memory:",
            )
            async with (
                node,
                kv.listen("127.0.0.1:0") as address,
                subscribed(address, "grpc.health.v1.Health/Watch") as health,
            ):
                health.send_last(HealthCheckRequest())
                assert (await health.next(HealthCheckResponse)).status == ServingStatus.NOT_SERVING
                await check_probes(address, "starting")
                await first.node.members.add(2, own, voter=False)
                assert (await health.next(HealthCheckResponse)).status == ServingStatus.SERVING
                await check_probes(address, "learner")
                await first.node.members.promote(2)
                await check_probes(address, "voter")
                await first.node.stop()
                await check_probes(address, "alone")
                await node.stop()
                assert (await health.next(HealthCheckResponse)).status == ServingStatus.NOT_SERVING
                await check_probes(address, "stopped")

    run(scenario())


def test_texts_of_probes():
    async def scenario():
        async with serving(quota_bytes=1_000) as [member]:
            address, check = member.address, "grpc.health.v1.Health/Check"
            assert await get(address, "/readyz") == (200, "ok\n")
            assert await get(address, "/livez?verbose") == (200, "[+]serializable_read ok\nok\n")
            assert (await call(address, check, b"", HealthCheckResponse)).status == ServingStatus.SERVING
            assert await call(address, check, HealthCheckRequest("a"), HealthCheckResponse) == (
                5,
                "unknown service",
            )
            while (await ask(address, "/v3/kv/put", {"key": "YQ==", "value": "A" * 800}))[0] == 200:
                pass
            assert await get(address, "/health") == (503, '{"health":"false","reason":"ALARM NOSPACE"}')
            assert (await get(address, "/health?exclude=NOSPACE"))[0] == 200
            metrics = (await get(address, "/metrics"))[1].splitlines()
            assert {"etcd_server_quota_backend_bytes 1000", "etcd_debugging_mvcc_keys_total 1"} < set(metrics)

    run(scenario())


def test_alarm_can_be_disarmed_at_another_member():
    async def scenario():
        async with serving(2, quota_bytes=1_000) as [first, second]:
            assert (await ask(first.address, "/v3/kv/put", {"key": "YQ==", "value": "A" * 2_000}))[0] == 429
            [alarm] = (await ask(first.address, "/v3/maintenance/alarm"))[1]["alarms"]
            disarmed = await ask(second.address, "/v3/maintenance/alarm", {**alarm, "action": "DEACTIVATE"})
            assert [each["alarm"] for each in disarmed[1].get("alarms", ())] == ["NOSPACE"]
            assert (await ask(second.address, "/v3/kv/put", {"key": "YQ=="}))[0] == 200
            await first.kv.get("a")
            assert await ask(first.address, "/v3/maintenance/alarm") == (200, {})

    run(scenario())
