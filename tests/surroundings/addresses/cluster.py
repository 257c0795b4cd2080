"""Four hosts on a bridge, each with its own network namespace and hosts file. This needs `unshare -rnm`."""

import asyncio
import ctypes
import multiprocessing
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

import msgspec

from support.waiting import HANG_S, eventually_in_thread
from tests.surroundings.addresses import member
from totora import Client, RaftError, Settings, tls_contexts
from totora.raft.client.diagnosis import diagnose

FORK = multiprocessing.get_context("fork" if sys.platform == "linux" else None)
CLONE_NEWNET, CLONE_NEWNS = 0x4000_0000, 0x2_0000
THREE, HOSTS = (1, 2, 3), (1, 2, 3, 4)
LONG = "x" * 3_000
"""An entry that takes the stream of a UDP link."""


class Kind(NamedTuple):
    """The host by which a node lists itself, the one by which the others list it, and the one that it binds."""

    own: str
    public: str
    bound: str | None = None


KINDS = {
    "ip": Kind("10.9.0.{}", "10.9.0.{}"),
    "name": Kind("host{}", "host{}"),
    "alias": Kind("alias{}", "host{}"),
    "ipv6": Kind("fd00::{}", "fd00::{}"),
    "any": Kind("0.0.0.0", "10.9.0.{}"),
    "any6": Kind("::", "fd00::{}"),
    "nat": Kind("192.168.0.{}", "10.9.0.{}", "0.0.0.0"),  # The private address is silent for other hosts.
    "proxy": Kind("127.0.0.1", "10.9.0.{}"),
    "debian": Kind("debian{}", "debian{}"),  # On its own host, this name is 127.0.1.1.
    "debian_bind": Kind("debian{}", "debian{}", "0.0.0.0"),
    "discovery": Kind("host{}", "host{}"),
}

NETWORK = """
mount -t tmpfs none /run
ip link set lo up
ip link add hub address 02:00:00:00:01:00 type bridge mcast_snooping 0
ip addr add 10.9.0.100/24 dev hub
ip addr add fd00::100/64 dev hub nodad
ip link set hub up
for n in 1 2 3 4; do
    ip netns add host$n
    ip link add port$n type veth peer name eth0 netns host$n
    ip link set port$n master hub up
    nsenter --net=/run/netns/host$n ip -batch - <<END
link set lo up
link set eth0 up
addr add 10.9.0.$n/24 dev eth0
addr add fd00::$n/64 dev eth0 nodad
addr add 192.168.0.$n/32 dev lo
route add 192.168.0.0/24 via 10.9.0.99
neigh add 10.9.0.99 lladdr 02:00:00:00:00:99 dev eth0
END
done
"""


def make_hosts():
    subprocess.run(["sh", "-ec", NETWORK], check=True)
    for id in HOSTS:
        lines = ["127.0.0.1 localhost", f"127.0.1.1 debian{id}"]
        lines += (f"10.9.0.{each} host{each} alias{each}" for each in HOSTS)
        lines += (f"10.9.0.{each} debian{each}" for each in HOSTS if each != id)
        lines += (f"10.9.0.{each} founders" for each in THREE)
        Path(f"hosts{id}").write_text("\n".join(lines) + "\n")


def run_on_host(start, is_released):
    libc = ctypes.CDLL(None)
    assert libc.setns(os.open(f"/run/netns/host{start.id}", os.O_RDONLY), CLONE_NEWNET) == 0
    assert libc.unshare(CLONE_NEWNS) == 0
    subprocess.run(["mount", "--bind", f"hosts{start.id}", "/etc/hosts"], check=True)
    if is_released:
        os.environ["PYTHONPATH"] = f"{os.environ['RELEASED']}:{os.environ['PYTHONPATH']}"
        os.execv(sys.executable, [sys.executable, "-m", member.__name__, msgspec.json.encode(start)])
    member.main(start)


class Cluster:
    """The nodes of one row, with their files in the working directory.

    released: the nodes that run the earlier release at their next start.
    ports: where each node listens now.
    """

    def __init__(self, kind, transport, released=(), name="node"):
        self.kind, self.transport, self.released, self.name = kind, transport, set(released), name
        self.ports = dict.fromkeys(HOSTS, 7000)
        self.members = list(THREE)
        self.running, self.starts = {}, {}

    def address(self, id):
        return KINDS[self.kind].public.format(id), self.ports[id]

    def _tls_files(self, name):
        files = [f"tls/{name}.certificate.pem", f"tls/{name}.key.pem", "tls/authority.pem"]
        return files if self.transport == "tls" else []

    def start(self, id, listed=THREE, *, wrong=None, join=False, bind=None):
        """Start a node with a new list, which is correct apart from the addresses in `wrong`."""
        kind, port = KINDS[self.kind], self.ports[id]
        self.starts[id] = member.Start(
            id=id,
            nodes={each: self.address(each) for each in listed}
            | {id: (kind.own.format(id), port)}
            | (wrong or {}),
            transport=self.transport,
            data_dir=f"{self.name}{id}",
            join=join,
            bind=bind or (kind.bound and (kind.bound, port)),
            tls_files=self._tls_files(f"node-{id}"),
            proxy=kind.public.format(id) if self.kind == "proxy" else None,
            discovers=self.kind == "discovery",
        )
        self.start_again(id)

    def start_again(self, id):
        self.running[id] = FORK.Process(
            target=run_on_host, args=(self.starts[id], id in self.released), daemon=True
        )
        self.running[id].start()

    def stop(self, id):
        self.running[id].terminate()
        self.wait(id)

    def wait(self, id):
        """Wait until a node has ended, and return its exit code."""
        process = self.running.pop(id)
        process.join(HANG_S)
        assert process.exitcode is not None, f"node {id} ends"
        return process.exitcode

    def log(self, id):
        path = Path(f"{self.name}{id}.log")
        return path.read_text() if path.exists() else ""

    def await_log(self, id, text):
        eventually_in_thread(f"node {id} logs {text!r}", lambda: text in self.log(id), HANG_S, every_s=0.1)

    def ask(self, question, ids=None):
        """Call `question` with a client that knows only these nodes, or the running members."""
        host = "fd00::{}" if ":" in KINDS[self.kind].public else "10.9.0.{}"
        nodes = {id: (host.format(id), self.ports[id]) for id in ids or self.running.keys() & self.members}
        files = self._tls_files("client")
        security = {"tls": tls_contexts(*files)[1]} if files else {"insecure_plaintext": True}

        async def asking():
            settings = Settings(request_timeout_s=HANG_S)
            async with Client(nodes, entry_type=str, settings=settings, **security) as client:
                return await question(client)

        return asyncio.run(asking())

    def await_status(self, is_expected):
        """Wait until the problems that `totora status --check` would print are as expected. Returns the statuses."""

        async def question(client):
            deadline = time.monotonic() + HANG_S
            while not is_expected(problems := diagnose(found := await client.statuses(timeout_s=2))):
                assert time.monotonic() < deadline, problems
                await asyncio.sleep(0.1)
            return found

        return self.ask(question)

    def healthy(self):
        """Wait until the status has no problem, and return the leader."""
        found = self.await_status(lambda problems: not problems)
        return next(id for id, status in found.items() if status.role == "leader")

    def write_through_each(self):
        for id in self.running:
            self.ask(lambda client: client.propose(LONG), [id])

    def insist(self, request):
        """Repeat a request that the leader gives up if a node is slow."""
        deadline = time.monotonic() + HANG_S
        while True:
            try:
                return self.ask(request)
            except RaftError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.1)

    def add(self, id, *, voter=True):
        self.await_log(id, "listens on")
        self.insist(lambda client: client.members.add(id, self.address(id), voter=voter, if_needed=True))
        self.members.append(id)

    def move(self, addresses):
        self.insist(lambda client: client.members.move(addresses, if_needed=True))

    def found(self):
        for id in self.members:
            self.start(id, self.members)
        return self.healthy()

    def restart_each(self):
        """Stop and start each node in turn, the leader first. All others must write meanwhile."""
        leader = self.healthy()
        self.write_through_each()
        for id in sorted(self.members, key=lambda each: each != leader):
            self.stop(id)
            self.write_through_each()
            self.start_again(id)
            self.healthy()
