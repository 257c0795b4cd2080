"""Three processes replicate over WebSockets: through a kill and a snapshot, and only for those who know the token."""

import asyncio
from contextlib import ExitStack
from urllib.request import ProxyHandler, Request, build_opener

import pytest
import trustme

from support.ports import free_addresses
from support.settling import agreed_leader
from support.waiting import HANG_S, run
from tests.examples.process import Process
from totora import Client, Settings, Unavailable

pytestmark = pytest.mark.slow

TOKEN = "0123456789abcdef" * 2


def client_of(nodes):
    from examples.websocket_service import Views, dial  # Here, because FastAPI takes almost a second to load.

    settings = Settings(request_timeout_s=HANG_S)
    return Client(nodes, machine=Views, dial=dial, authenticated=True, settings=settings)


async def until(client, condition):
    async with asyncio.timeout(HANG_S):
        while not (found := condition(await client.statuses())):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
    return found


def compacted(statuses):
    """The nodes whose log begins after all entries that the killed one may have."""
    return {id for id, status in statuses.items() if getattr(status, "first_index", 0) > 201}


def have_applied_all(statuses, ids):
    """Otherwise the next snapshot of a follower could be the one that it has already."""
    leader = agreed_leader(statuses, ids)
    return leader and all(statuses[id].applied_index == leader.last_index for id in ids)


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFT_TOKEN", TOKEN)
    monkeypatch.delenv("RAFT_CA", raising=False)
    with ExitStack() as stack:

        def start(id, nodes, *options, **variables):
            process = Process(
                tmp_path / f"out-{id}",
                *("uvicorn", "examples.websocket_service:app", "--port", str(nodes[id][1]), *options),
                TOTORA_ID=str(id),
                TOTORA_NODES=",".join(f"{id}={host}:{port}" for id, (host, port) in nodes.items()),
                RAFT_DATA=str(tmp_path),
                RAFT_TOKEN=TOKEN,
                **variables,
            )
            stack.callback(process.end)
            return process

        yield start


def test_cluster_survives_a_kill_sends_a_snapshot_and_admits_no_stranger(start, monkeypatch):
    nodes = free_addresses(3)
    processes = {id: start(id, nodes) for id in nodes}
    large = "x" * 900_000

    async def scenario():
        async with client_of(nodes) as client:
            assert await client.apply("home") == 1
            killed = (await until(client, lambda found: agreed_leader(found, nodes))).id
            sent = asyncio.gather(*(client.apply("home") for _ in range(200)))
            await asyncio.sleep(0)
            processes[killed].end()
            assert await sent == list(range(2, 202))

            for _ in range(2):  # A node keeps the log after the older of two snapshots.
                await client.apply(large)
                await until(client, lambda found: have_applied_all(found, nodes.keys() - {killed}))
                for id in nodes.keys() - {killed}:
                    await client.snapshot(id)
            await until(client, lambda found: compacted(found) == nodes.keys() - {killed})
            processes[killed] = start(killed, nodes)
            await until(client, lambda found: killed in compacted(found))
        async with client_of({killed: nodes[killed]}) as client:
            assert (await client.query("home"), await client.query(large)) == (201, 2)

        monkeypatch.setenv("RAFT_TOKEN", TOKEN.upper())
        async with client_of(nodes) as stranger:
            with pytest.raises(Unavailable, match="HTTP 403"):
                await stranger.apply("home", timeout_s=3)
        return killed

    host, port = nodes[run(scenario())]
    request = Request(f"http://{host}:{port}/views/home", method="POST")
    with build_opener(ProxyHandler({})).open(request, timeout=HANG_S) as response:
        assert response.read() == b"202"
    assert not [line for each in processes.values() for line in each.lines if "Traceback" in line]


def test_client_sends_the_token_only_to_a_certified_host(start, tmp_path, monkeypatch):
    nodes, authority = free_addresses(1), trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    trustme.CA().cert_pem.write_to_path(tmp_path / "other.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "host.pem")
    start(1, nodes, "--ssl-certfile", str(tmp_path / "host.pem"))

    async def scenario():
        monkeypatch.setenv("RAFT_CA", str(tmp_path / "ca.pem"))
        async with client_of(nodes) as client:
            assert await client.apply("home") == 1
            monkeypatch.setenv("RAFT_CA", str(tmp_path / "other.pem"))
            assert "certificate verify failed" in str((await client.statuses(timeout_s=HANG_S))[1])

    run(scenario())
