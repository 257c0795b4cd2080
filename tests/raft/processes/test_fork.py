"""Tests of forked child processes. They keep no resource that the node's restart or its peers need, and end without an error."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from support.ports import free_addresses
from support.waiting import run
from totora import Node

pytestmark = pytest.mark.slow

SERVICE: Final = """
import os, sys
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from totora import Node

with Node(1, {1: ("127.0.0.1", int(sys.argv[1]))}, entry_type=str, data_dir=sys.argv[2]) as node:
    node.wait(node.propose, "before")
    pool = ProcessPoolExecutor(1, mp_context=get_context("fork"))
    print(pool.submit(os.getpid).result(), flush=True)
    sys.stdin.read()
"""


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_killed_node_restarts_despite_live_child(tmp_path: Path) -> None:
    """The worker holds neither the lock of the directory nor the port."""
    addresses = free_addresses(1)
    service = subprocess.Popen(
        [sys.executable, "-c", SERVICE, str(addresses[1][1]), str(tmp_path / "data")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert service.stdout is not None
    worker = int(service.stdout.readline())
    try:
        service.kill()
        service.wait()
        os.kill(worker, 0)  # raises an error if the worker has ended

        async def again() -> list[str]:
            async with Node(1, addresses, entry_type=str, data_dir=tmp_path / "data") as node:
                return [entry.value async for entry in node.entries()]

        assert run(again()) == ["before"]
        os.kill(worker, 0)
    finally:
        os.kill(worker, 9)
        service.communicate()


CHILD: Final = """
import os, sys
from totora import Node

with Node(1, {1: ("127.0.0.1", int(sys.argv[1]))}, entry_type=str, data_dir=sys.argv[2]) as node:
    node.wait(node.propose, "x")
    if os.fork() == 0:
        sys.exit(0)
    print(os.waitstatus_to_exitcode(os.wait()[1]), node.wait(node.propose, "y").value)
"""


def test_child_exits_node_context_cleanly(tmp_path: Path) -> None:
    words = [
        sys.executable,
        "-W",
        "ignore",
        "-c",
        CHILD,
        str(free_addresses(1)[1][1]),
        str(tmp_path / "data"),
    ]
    ended = subprocess.run(words, capture_output=True, text=True, check=False)
    assert (ended.stdout, ended.stderr) == ("0 y\n", "")


AFTER: Final = """
import os, sys
from support.long_timeouts import extend_for_nodes
from totora import Client, Node
from totora.objects import Counter

extend_for_nodes()
nodes = {1: ("127.0.0.1", int(sys.argv[1]))}
kept, remote = Counter(), Counter()

def in_child(ask):
    if os.fork() == 0:
        try:
            print(ask(), flush=True)
        except Exception as error:
            print(error, flush=True)
        sys.exit(0)
    assert os.wait()[1] == 0

def opened_again():
    with client:
        return "opened"

def opened_anew():
    with Client(nodes, objects=[remote]):
        return remote.add.wait(1)

with Node(1, nodes, objects=[kept], data_dir=sys.argv[2]) as node, Client(nodes, objects=[remote]) as client:
    remote.add.wait(1)
    for ask in node.status, lambda: kept.add.wait(1), lambda: remote.add.wait(1), opened_again, opened_anew:
        in_child(ask)
    print(kept.add.wait(1), remote.add.wait(1))
"""


def test_forked_child_gets_working_hint(tmp_path: Path) -> None:
    """The child creates a new client with the inherited object."""
    words = ["-W", "ignore", "-c", AFTER, str(free_addresses(1)[1][1]), str(tmp_path / "data")]
    ended = subprocess.run([sys.executable, *words], capture_output=True, text=True, check=False)
    remedy = (
        "the node has stopped: this process was forked from the one that started it: "
        "make a new Node or Client after the fork"
    )
    assert ended.stderr == ""
    assert ended.stdout.splitlines() == [remedy] * 3 + ["a client starts once: make a new Client", "2", "3 4"]


HOLDERS: Final = """
import asyncio, os, sys
from contextlib import suppress
from support.long_timeouts import extend_for_nodes
from totora import LeaseLost, Service
from totora.objects import Dict, Locks, Once, Queue

extend_for_nodes()
jobs, locks, records = Queue(str, ttl_s=600, deliveries_max=9, retry_delay_s=1), Locks(), Dict(str)
lock, parent = locks.lock("x", ttl_s=600), os.getpid()

def fail(task):
    raise OSError

def refused(call):
    try:
        call()
    except LeaseLost:
        return
    os._exit(1)

ENDINGS = {
    "return": lambda task: None,
    "exit": lambda task: sys.exit(),
    "raise": fail,
    "done": lambda task: refused(task.done.wait),
    "reject": lambda task: refused(task.reject.wait),
    "delay": lambda task: refused(lambda: task.give_back.wait(delay_s=1)),
    "give back": lambda task: task.give_back.wait(),
    "release": lambda task: task.held.release.wait(),
}

def fork(name, task):
    if os.fork() == 0:
        ENDINGS[name](task)
    else:
        assert os.wait()[1] == 0, name
        state = jobs.count.wait().taken, len(lock.holders.wait()), records.get.wait(key)
        assert state == (1, 1, None), (name, state)

def in_thread(name):
    with lock, jobs.take.wait() as task:
        def job(run):
            global key
            key = once._key(run.period)
            fork(name, task)
        once = Once(name, per_s=3_600, locks=locks, records=records, ttl_s=600)
        once.wait(job)

async def in_task(name):
    global key
    key = "none"
    try:
        async with lock, await jobs.take() as task:
            fork(name, task)
    finally:
        leave()

def leave():
    if os.getpid() != parent:
        os._exit(0 if isinstance(sys.exception(), SystemExit | OSError | None) else 1)

with Service(jobs, locks, records).testing():
    for name in ENDINGS:
        for run in [in_thread] + [lambda name: asyncio.run(in_task(name))] * (name in ("return", "exit", "raise")):
            jobs.put.wait(name)
            try:
                run(name)
            finally:
                leave()
    print(jobs.count.wait(), lock.holders.wait())
"""


def test_only_the_parent_ends_its_jobs_and_locks() -> None:
    """The child of a `Service` has a client of its own, so its commands would reach the cluster."""
    words = [sys.executable, "-W", "ignore", "-c", HOLDERS]
    ended = subprocess.run(words, capture_output=True, text=True, check=False)
    assert (ended.stdout, ended.stderr) == ("Jobs(waiting=0, taken=0, delayed=0) []\n", "")


LIKE_MACOS: Final = """
import os, socket, stat, sys
from support.long_timeouts import extend_for_nodes
from totora import Client, Node

def fstat_without_inodes(descriptor, fstat=os.fstat):
    found = fstat(descriptor)
    if descriptor in internet_sockets([descriptor]):
        return os.stat_result((found.st_mode, 0, 0, *found[3:]))
    return found

def internet_sockets(descriptors=range(3, 500)):
    found = set()
    for descriptor in descriptors:
        try:
            sock = socket.socket(fileno=descriptor)
        except OSError:
            continue
        if sock.family == socket.AF_INET:
            found.add(descriptor)
        sock.detach()
    return found

def check_child(own):
    if os.fork() == 0:
        os._exit(internet_sockets() != {each.fileno() for each in own})
    assert os.wait()[1] == 0

os.fstat = fstat_without_inodes
extend_for_nodes()
address = "127.0.0.1", int(sys.argv[1])
with Node(1, {1: address}, entry_type=str, data_dir=":memory:"), Client({1: address}, entry_type=str) as client:
    client.wait(client.propose, "x")
    assert len(internet_sockets()) >= 3
    check_child([])

def listening_on_the_same_port():
    return socket.create_server(address, reuse_port=True)

def connected():
    return socket.create_connection(listener.getsockname())

# These get the numbers of all descriptors that totora has closed.
listener = socket.create_server(("127.0.0.1", 0))
for make in socket.socket, lambda: socket.socket(type=socket.SOCK_DGRAM), listening_on_the_same_port, connected:
    own = [make() for _ in range(50)]
    check_child([listener, *own])
    for each in own:
        each.close()
"""


def test_child_loses_only_the_sockets_of_totora_if_they_have_no_inode() -> None:
    """macOS gives all TCP and UDP sockets the inode 0."""
    words = ["-W", "ignore", "-c", LIKE_MACOS, str(free_addresses(1)[1][1])]
    ended = subprocess.run([sys.executable, *words], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
