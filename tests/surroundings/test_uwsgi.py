"""The workers of uWSGI answer, whatever the application has left open in the master when it was loaded."""

from contextlib import closing, contextmanager
from http.client import HTTPConnection

import pytest

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.surroundings.installed import UWSGI, needs, running
from totora import Node, Settings
from totora.sqlite import SqlDatabase

pytestmark = [pytest.mark.slow, *needs("agents")]

APPLICATION = """
import contextlib, os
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
CASES = {
    "open service": ("--master", "query()"),
    "open client": ("--master", "client = totora.Client(NODES).__enter__()"),
    "open node": ("--master", "node = totora.Node(1, OWN, entry_type=str, data_dir='own').__enter__()"),
    "open channels": ("--master", CHANNELS),
    "lazy": ("--master --lazy-apps", "query()"),
    "fork hooks": ("--master --py-call-uwsgi-fork-hooks", "query()"),
    "no master": ("", "query()"),
    "no early call": ("--master", ""),
    "closed service": ("--master", "query(); service.close()"),
    "closed client": ("--master", "with totora.Client(NODES): pass"),
    "closed channels": ("--master", f"{CHANNELS}; channels[0].close()"),
}
"""The options of uWSGI, and the code that the application runs when it is loaded."""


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


@pytest.mark.parametrize("name", CASES)
def test_workers_and_their_replacements_answer(name, tmp_path):
    options, at_import = CASES[name]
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
