"""The table of surroundings. Each row runs `scenario.py` in a private network, so no agent can send anything."""

import re
import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import cache
from pathlib import Path
from typing import NamedTuple

import msgspec
import pytest

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread, run
from tests.surroundings.installed import AGENTS, ARM_PYTHON, SOURCES, UWSGI, needs, running
from tests.surroundings.scenario import PASSED, Plan
from totora import Client, Node, Settings

HERE = Path(__file__).parent
ENTER = HERE / "enter.sh"
LINK = "linked data"
NO_ROOT = ("unshare", "--map-user=4321", "--map-group=4321")
# Without the last two, Python would use UTF-8 anyway.
ASCII = ("env", "LANG=C", "LC_ALL=C", "PYTHONUTF8=0", "PYTHONCOERCECLOCALE=0")
NO_EXPORT = [f"--{kind}_exporter=none" for kind in ("traces", "metrics", "logs")]
IN_WORKER = """
import os, signal, traceback, uwsgi
try:
    from tests.surroundings.scenario import main
    main()
except BaseException:
    traceback.print_exc()
os.kill(uwsgi.masterpid(), signal.SIGINT)
"""


class Row(NamedTuple):
    """Surroundings, as their differences from the usual ones.

    kind: the first argument of `enter.sh`.
    under: a command that starts the scenario. Its effect is inherited by the hosts.
    client, third_python: the commands of the client and of the third host's Python, if they differ from the others.
    tools: the folder of build/surroundings that the row needs.
    """

    kind: str = "both"
    host: str = "127.0.0.1"
    folder: str = "."
    under: Sequence[str] = ()
    python: str = sys.executable
    client: Sequence[str] = ()
    third_python: Sequence[str] = ()
    tools: str = ""
    transport: str = "tcp"


IN_EVERY_CI = {
    "both families": Row(host="localhost"),
    "only IPv6": Row("only6", host="localhost"),
    "IPv6 disabled": Row("no6", host="localhost"),
    "UDP without fragments": Row("nofrag", transport="udp"),
    "no root, a link with spaces, LANG=C": Row(under=(*NO_ROOT, *ASCII), folder=LINK),
    "imitated macOS": Row("macos", host="localhost"),
    "imitated agent": Row(under=("env", f"PYTHONPATH={HERE}/agent:{SOURCES}")),
}
WITH_REAL_PACKAGES = {
    "OpenTelemetry": Row(
        under=(f"{AGENTS}/opentelemetry-instrument", *NO_EXPORT), python=f"{AGENTS}/python", tools="agents"
    ),
    "Datadog": Row(under=(f"{AGENTS}/ddtrace-run",), python=f"{AGENTS}/python", tools="agents"),
    "uWSGI": Row(
        client=(*UWSGI, "--master", "--lazy-apps", "--socket=web", "--eval", IN_WORKER),
        tools="agents",
    ),
    "one host with arm64": Row(third_python=ARM_PYTHON, tools="arm64"),
}


def needs_ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return [pytest.mark.lacks("the address ::1")]
    return []


@cache
def needs_namespaces():
    """This does not try `enter.sh`, whose own faults must fail the tests."""
    probe = (
        "PATH=$PATH:/usr/sbin:/sbin unshare -rnm sh -c 'ip link set lo up && grep -q lo /proc/net/if_inet6'"
    )
    if subprocess.run(probe, shell=True, capture_output=True, check=False).returncode == 0:
        return []
    return [pytest.mark.lacks("Linux with IPv6, `ip`, and the right to create namespaces")]


def cases(rows):
    return [
        pytest.param(row, id=name, marks=needs_namespaces() + (needs(row.tools) if row.tools else []))
        for name, row in rows.items()
    ]


def check(row, folder):
    (folder / "a volume").mkdir()
    (folder / LINK).symlink_to("a volume")
    pythons = {1: [row.python], 2: [row.python], 3: list(row.third_python or [row.python])}
    plan = msgspec.json.encode(Plan(row.host, str(folder / row.folder), pythons, row.transport)).decode()
    client = row.client or (row.python, "-m", "tests.surroundings.scenario")

    def logs():
        return "\n".join(
            each.read_text(errors="replace") for each in sorted((folder / row.folder).glob("*.err"))
        )

    def has_ended():
        # A node survives an exception in a callback, so the scenario could wait for minutes, or even pass.
        assert not re.search(r"ERROR:asyncio.*|ERROR:totora.*\nTraceback", logs())
        return process.poll() is not None

    try:
        with running([ENTER, row.kind, *row.under, *client], folder, PLAN=plan) as process:
            eventually_in_thread("the scenario ends", has_ended, 9 * HANG_S, every_s=0.2)
    finally:
        sys.stderr.write(logs())
    output = (folder / "output").read_text()
    assert PASSED in output, output


@pytest.mark.required
@pytest.mark.slow
@pytest.mark.parametrize("row", cases(IN_EVERY_CI))
def test_scenario_in_other_surroundings(row, tmp_path):
    check(row, tmp_path)


@pytest.mark.slow
@pytest.mark.alone  # On a busy machine, the emulated host cannot keep up with the others.
@pytest.mark.parametrize("row", cases(WITH_REAL_PACKAGES))
def test_scenario_with_real_packages(row, tmp_path):
    check(row, tmp_path)


@pytest.mark.parametrize("host", [pytest.param("[::1]", id="loopback", marks=needs_ipv6())])
def test_nodes_and_client_connect_over_ipv6(host, tmp_path):
    nodes = {id: f"{host}:{port}" for id, (_, port) in free_addresses(2).items()}
    options = {"entry_type": str, "settings": Settings(**TIMEOUTS)}

    async def scenario():
        async with AsyncExitStack() as stack:
            for id in nodes:
                await stack.enter_async_context(Node(id, nodes, data_dir=tmp_path / str(id), **options))
            client = await stack.enter_async_context(Client(nodes, **options))
            await client.propose("a")
            assert [entry.value async for entry in client.entries()] == ["a"]

    run(scenario())
