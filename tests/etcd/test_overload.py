"""A node with a quota of 64 MiB, the memory that the guide recommends and 256 file descriptors survives random mixes
of the largest legal requests and slow clients on each of its ports, and still serves other clients.

With `-s`, each test prints the peak memory. MIX_SEED and MIX_STEPS choose another or a longer mix.
"""

import asyncio
import os
import random
import subprocess
import sys
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, run
from tests.etcd.channel import channel, framed
from tests.http.clients import Client1, connected
from tests.machinery.strangers import hello
from totora import Client
from totora.etcd import Etcd
from totora.etcd.wire import kv
from totora.etcd.wire.gateway_json import to_json
from totora.etcd.wire.health import HealthCheckRequest
from totora.etcd.wire.protobuf import encode
from totora.raft.core.batch import join_payloads
from totora.raft.core.messages import Propose
from totora.raft.wire import codec
from totora.raft.wire.client import AskMachine, ReadRanges, TakeSnapshot
from totora.raft.wire.frames import FRAME_BYTES_MAX, frame
from totora.raft.wire.handshake import encode_handshake

pytestmark = pytest.mark.slow

VALUE = bytes(1_570_000)
ALL = {"key": b"\0", "range_end": b"\0"}
READ_ALL = kv.RequestOp(request_range=kv.RangeRequest(**ALL))
READ_TEN = kv.RequestOp(request_range=kv.RangeRequest(**ALL, limit=10))
READ_FIVE = kv.RequestOp(request_range=kv.RangeRequest(**ALL, limit=5))
WRITE = kv.RequestOp(request_put=kv.PutRequest(key=b"written"))
WATCH = kv.WatchRequest(create_request=kv.WatchCreateRequest(**ALL, start_revision=1, prev_kv=True))
# The put is not executed, so that the store never becomes full.
LARGE = kv.TxnRequest(failure=[kv.RequestOp(request_put=kv.PutRequest(key=b"large", value=VALUE))])
TIMEOUT_NS = 30_000_000_000


class Clients(AsyncExitStack):
    """Clients that stay connected until the end of the block."""

    def __init__(self, address):
        super().__init__()
        self._address = address

    async def calls(self, method, body, count, *, reads=False, ends=True):
        opened = await self.enter_async_context(channel(self._address, reads=reads))
        opened.start(method, [body] * count, ends=ends)

    async def send(self, data, connections):
        """Send the same on each connection, and read almost nothing."""
        for _ in range(connections):
            with suppress(ConnectionError):
                _, writer = await self.enter_async_context(connected(self._address))
                writer.write(data)


def post(path, message):
    body = to_json(message)
    return b"POST /v3/%s HTTP/1.1\r\nhost: test\r\ncontent-length: %d\r\n\r\n%s" % (path, len(body), body)


def native(*messages):
    return b"".join([*encode_handshake(hello()), *(part for each in messages for part in codec.encode(each))])


def query(method, message):
    store = Etcd()
    encoded = Client({1: ("127.0.0.1", 1)}, objects=[store])._queries.encode
    return AskMachine(1, TIMEOUT_NS, encoded(store.machine.__totora__.binding.kinds[method](encode(message))))


def batches(count):
    body = join_payloads([bytes(1_000_000)] * 8)
    return [Propose(1, session, 1, 8, 0, TIMEOUT_NS, body) for session in range(1, count + 1)]


LOADS = {
    "etcd": [
        lambda c: c.calls("KV/Txn", framed(LARGE), 40, reads=True),
        lambda c: c.calls("KV/Txn", framed(LARGE)[:-1], 400, ends=False),
        lambda c: c.calls("KV/Txn", framed(kv.TxnRequest(success=[WRITE, *[READ_ALL] * 127])), 20),
        lambda c: c.calls("KV/Txn", framed(kv.TxnRequest(success=[WRITE, READ_FIVE])), 40),
        lambda c: c.calls("KV/Range", framed(READ_ALL.request_range), 20),
        lambda c: c.calls("KV/Range", framed(kv.RangeRequest(key=b"00")), 500),
        lambda c: c.calls("Watch/Watch", framed(WATCH) * 3, 500),
        lambda c: c.calls("/grpc.health.v1.Health/Watch", framed(HealthCheckRequest("a" * len(VALUE))), 400),
        lambda c: c.send(post(b"kv/range", READ_ALL.request_range), 5),
        lambda c: c.send(post(b"kv/txn", LARGE)[:-1], 30),
        lambda c: c.send(post(b"watch", WATCH), 20),
        lambda c: c.send(b"GET /version HTTP/1.1\r\nhost: test\r\n\r\n", 300),
    ],
    "own": [
        lambda c: c.send(native() + b"".join(frame(b"", [bytes(FRAME_BYTES_MAX)]))[:-1], 32),
        lambda c: c.send(native(*[query("range", READ_TEN.request_range)] * 3), 12),
        lambda c: c.send(native(query("range", READ_ALL.request_range)), 2),
        lambda c: c.send(native(*[query("watch", kv.WatchCreateRequest(VALUE * 10, b"", 10**6))] * 2), 12),
        lambda c: c.send(native(*[ReadRanges(1, TIMEOUT_NS, (5, 12))] * 8), 12),
        lambda c: c.send(native(*batches(8)), 2),
        lambda c: c.send(native(TakeSnapshot(1, TIMEOUT_NS)), 1),
        lambda c: c.send(native(), 300),
    ],
    "monitoring": [
        lambda c: c.calls("/metrics", b"", 10_000),
        lambda c: c.calls("/", b"", 10_000),
        lambda c: c.calls("/readyz", VALUE, 200, ends=False),
        lambda c: c.send(b"GET /metrics HTTP/1.1\r\nhost: test\r\n\r\n" * 50, 10),
        lambda c: c.send(b"GET / HTTP/1.1\r\nhost: " + b"x" * 30_000, 300),
    ],
}

MEMORY_MIB = {"etcd": 512, "own": 512 + 160, "monitoring": 512}

LIMITED = """
import resource, runpy
from totora.http import connection
connection.IDLE_S = 300  # On a slow machine, the connection for the checks is idle for longer.
resource.setrlimit(resource.RLIMIT_DATA, ({mib} << 20, {mib} << 20))
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
runpy.run_module("totora.cli", run_name="__main__")
"""


@pytest.fixture
def node(port, tmp_path):
    ports = dict(zip(LOADS, free_addresses(3).values(), strict=True))
    etcd, own, monitoring = (f"{host}:{port}" for host, port in ports.values())
    options = f"--id 1 --nodes 1={own} --etcd {etcd} --http {monitoring} --etcd-quota-bytes {64 << 20}"
    program = LIMITED.format(mib=MEMORY_MIB[port])
    command = [sys.executable, "-c", program, "serve", "--data", tmp_path / "data", *options.split()]
    log = tmp_path / "log"
    with (
        log.open("w") as file,
        subprocess.Popen(command, stdout=file, stderr=file) as process,
    ):
        yield process, ports
        process.kill()
    sys.stdout.write(text := log.read_text())
    assert not [word for word in ("MemoryError", "Traceback", "failed", "unexpected") if word in text]


def put_once(key):
    """A put that is repeated after a timeout would exceed the quota."""
    put = kv.RequestOp(request_put=kv.PutRequest(key=key, value=VALUE))
    return kv.TxnRequest(compare=[kv.Compare(key=key, version=0)], success=[put])


async def succeed(client, method, message):
    """On an overloaded machine, a request can time out. It must never be refused, or lose its connection."""
    while (statuses := await client.statuses(method, [framed(message)])) == {"14"}:
        pass
    assert statuses == {"0"}


async def until_served(process, address):
    while process.poll() is None:
        with suppress(OSError):
            async with channel(address) as client:
                if await client.statuses("KV/Range", [framed(kv.RangeRequest(key=b"a"))]) == {"0"}:
                    return
        await asyncio.sleep(0.1)
    raise AssertionError("the node has stopped")


@pytest.mark.parametrize("port", LOADS)
def test_node_survives_a_random_mix(port, node):
    process, ports = node
    rng, loads = random.Random(int(os.environ.get("MIX_SEED", "1"))), LOADS[port]
    mix = rng.sample(loads, len(loads)) + rng.choices(loads, k=int(os.environ.get("MIX_STEPS", "0")))

    async def scenario():
        await until_served(process, ports["etcd"])
        async with (
            channel(ports["etcd"]) as client,
            connected(ports["monitoring"]) as streams,
            Client({1: ports["own"]}) as own,
        ):
            monitor = Client1(*streams)

            async def check():
                assert (await monitor.request("GET", "/livez")).status == 200
                await succeed(client, "KV/Put", kv.PutRequest(key=b"small"))
                assert await own.members.list(timeout_s=HANG_S)

            await check()
            for number in range(42):
                await succeed(client, "KV/Txn", put_once(b"%02d" % number))
            async with Clients(ports[port]) as clients:
                for load in mix:
                    await load(clients)
                    await check()
                await succeed(client, "KV/Txn", LARGE)
                await succeed(client, "KV/Range", kv.RangeRequest(key=b"00"))
                await until_served(process, ports["etcd"])
            await succeed(client, "KV/Range", READ_ALL.request_range)

    run(scenario(), 5 * HANG_S)
    status = Path(f"/proc/{process.pid}/status").read_text()
    sys.stdout.write(f"peak memory, {port}: {int(status.split('VmHWM:')[1].split()[0]) >> 10} MiB\n")
