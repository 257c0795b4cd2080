"""A master of uWSGI is refused if its workers would hang, and all other ways to run uWSGI work."""

import subprocess
import sys
from contextlib import closing, contextmanager
from functools import cache
from http.client import HTTPConnection

import pytest

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.surroundings.installed import UWSGI, needs, running
from totora import Node, Settings
from totora.sqlite import SqlDatabase

pytestmark = pytest.mark.slow

REMEDY = "--enable-threads --lazy-apps"
APPLICATION = """
import asyncio, contextlib, os
import totora
from totora.sqlite.default import connect, service

NODES, OWN = os.environ["TOTORA_NODES"], os.environ["OWN_NODES"]

def query():
    with contextlib.closing(connect(timeout=45)) as connection:
        connection.execute("SELECT 1").fetchall()

def application(environ, respond):
    query()
    respond("200 OK", [])
    return []
"""
CHANNELS = "channels = totora.RaftNode.start(1, OWN, entry_type=str, data_dir='own')"
LEAVES_A_THREAD = {
    "service": "query()",
    "client": "client = totora.Client(NODES).__enter__()",
    "node": "node = totora.Node(1, OWN, entry_type=str, data_dir='own').__enter__()",
    "channels": CHANNELS,
}
WORKS = {
    "the remedy": (f"--master {REMEDY}", "query()"),
    "threads": ("--master --enable-threads", "query()"),
    "lazy": ("--master --lazy-apps", "query()"),
    "new GIL": ("--master --py-call-osafterfork", "query()"),
    "no master": ("", "query()"),
    "no early call": ("--master", ""),
    "closed service": ("--master", "query(); service.close()"),
    "closed client": ("--master", "with totora.Client(NODES): pass"),
    "closed channels": ("--master", f"{CHANNELS}; channels[0].close()"),
}
STARTS_ANOTHER = """
import time
from totora.raft.system.native_threads import start_thread
totora.raft.system.uwsgi.ENDING_S = 1
start_thread(lambda: (time.sleep(0.2), start_thread(lambda: time.sleep(60), "totora-b")), "totora-a")
"""
IMITATION = """
import os, sys, types
sys.modules["uwsgi"] = types.SimpleNamespace(has_threads=0, masterpid=os.getpid, opt={})
import totora.raft.system.uwsgi
totora.raft.system.uwsgi.ENDING_S = 0
import web
"""


@cache
def needs_old_uwsgi():
    if marks := needs("uwsgi"):
        return marks
    version = subprocess.check_output([*UWSGI, "--version"], text=True).partition("-")[0]
    is_old = tuple(map(int, version.split("."))) < (2, 0, 27)
    return [] if is_old else [pytest.mark.lacks("a uWSGI before 2.0.27, such as that of Debian 12")]


@contextmanager
def serving(command, at_import, folder):
    """Run a node, and a command that loads the application."""
    nodes, own = (f"1={host}:{port}" for host, port in free_addresses(2).values())
    (folder / "web.py").write_text(APPLICATION + at_import)
    with (
        Node(1, nodes, machine=SqlDatabase(), data_dir=folder / "data", settings=Settings(**TIMEOUTS)),
        running(command, folder, TOTORA_NODES=nodes, OWN_NODES=own) as process,
    ):
        yield process


@pytest.mark.parametrize("name", [pytest.param(each, marks=needs_old_uwsgi()) for each in LEAVES_A_THREAD])
def test_master_with_a_thread_is_refused(name, tmp_path):
    with serving(
        [*UWSGI, "--master", "--socket=web", "-w", "web"], LEAVES_A_THREAD[name], tmp_path
    ) as master:
        assert master.wait(HANG_S) == 1
    output = (tmp_path / "output").read_text()
    assert REMEDY in output
    assert "spawned uWSGI worker" not in output


@pytest.mark.parametrize("name", [pytest.param(each, marks=needs("uwsgi")) for each in WORKS])
def test_workers_and_their_replacements_answer(name, tmp_path):
    options, at_import = WORKS[name]
    host, port = free_addresses(1)[1]
    if "--master" in options:
        options += " --max-requests 1 --min-worker-lifetime 0"
    command = [*UWSGI, f"--http-socket={host}:{port}", "-w", "web", *options.split()]
    output = (tmp_path / "output").read_text
    with serving(command, at_import, tmp_path) as server:
        eventually_in_thread("uWSGI starts", lambda: "spawned uWSGI worker" in output() or server.poll())
        assert server.poll() is None, output()
        for _ in range(3):
            with closing(HTTPConnection(host, port, timeout=HANG_S)) as page:
                page.request("GET", "/")
                with page.getresponse() as response:
                    assert response.status == 200
    assert REMEDY not in output()


@pytest.mark.parametrize(
    ("at_import", "code", "names_remedy"),
    [
        pytest.param("query()", 1, True, id="open"),
        pytest.param("query(); service.close()", 0, False, id="closed"),
        pytest.param(STARTS_ANOTHER, 1, True, id="an ending thread starts another"),
        pytest.param("asyncio.run(asyncio.to_thread(query))", 0, True, id="opened by another thread"),
    ],
)
def test_imitated_master_decides_when_it_has_loaded(at_import, code, names_remedy, tmp_path):
    """This needs no uWSGI, so CI can run it."""
    with serving([sys.executable, "-c", IMITATION], at_import, tmp_path) as master:
        assert master.wait(HANG_S) == code
    assert (REMEDY in (tmp_path / "output").read_text()) == names_remedy
