"""Windows together with Linux. These tests run on Linux, and start programs under Wine."""

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from functools import partial
from hashlib import sha256

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.waiting import HANG_S, eventually_in_thread
from tests.machinery.certificates import Authority
from tests.machinery.pages import ROOT
from tests.windows.programs import SHOP, TOTORA, listed

WINDOWS_PYTHON = (str(ROOT / "tools/windows.sh"), "python")
WINDOWS_TOTORA = (*WINDOWS_PYTHON, *TOTORA[1:])

CLIENT = """
import asyncio, sys
from shop import Inventory, inventory
from totora import Client, tls_contexts

assert sys.platform == "win32"

async def main():
    own = Inventory()
    async with Client(sys.argv[1], objects=[own], tls=tls_contexts(*sys.argv[2:])[1]):
        print(await own.add("pear", 1), await inventory.add("pear", 1))

print(inventory.add.wait("pear", 1))
asyncio.run(main())
"""

RELOADING_SERVER = """
import os, signal, sys, time
from shop import inventory

heard = []
signal.signal(signal.SIGINT, lambda *_: heard.append(True))
for count in (1, 2, 3):
    os.kill(0, signal.CTRL_C_EVENT)
    while len(heard) < count:
        time.sleep(0.05)
    total = inventory.add.wait("pear", 5)
sys.exit(total)
"""


@pytest.fixture(autouse=True)
def shop(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "shop.py").write_text(SHOP)


def output_of(*command):
    ended = subprocess.run(command, input="", capture_output=True, text=True, timeout=4 * HANG_S, check=False)
    assert ended.returncode == 0, ended.stderr
    assert "Traceback" not in ended.stderr
    return ended.stdout


def test_windows_calls_linux_nodes_with_tls(tmp_path, monkeypatch):
    nodes = listed(free_addresses(3))
    authority = Authority(tmp_path / "tls")
    monkeypatch.setenv("TOTORA_NODES", nodes)
    monkeypatch.setenv("TOTORA_TLS_CA", str(authority.file))

    def act_as(name):
        files = [str(file) for file in authority.files(name)]
        monkeypatch.setenv("TOTORA_TLS_CERT", files[0])
        monkeypatch.setenv("TOTORA_TLS_KEY", files[1])
        return files

    with Processes(tmp_path) as processes:
        for id in (1, 2, 3):
            act_as(f"node-{id}")
            processes.start(id, [*TOTORA, "run", "shop:service", "--id", str(id), "--data", f"data/{id}"])
        eventually_in_thread(
            "a leader", lambda: any("became the leader" in processes.stderr(id) for id in (1, 2, 3))
        )
        files = act_as("client")
        on_windows = partial(output_of, *WINDOWS_TOTORA)

        assert output_of(*WINDOWS_PYTHON, "-c", CLIENT, nodes, *files, str(authority.file)) == "1\n2 3\n"
        assert "leader" in on_windows("status")
        assert on_windows("call", "--objects", "shop:service", "Inventory.add", "Äpfel", "4") == "4\n"
        on_windows("export", "--objects", "shop:service", "windows.jsonl")
        output_of(*TOTORA, "export", "--objects", "shop:service", "linux.jsonl")
        on_windows("backup", "windows.backup")

    exported = (tmp_path / "windows.jsonl").read_bytes()
    assert exported == (tmp_path / "linux.jsonl").read_bytes()
    assert "Äpfel".encode() in exported
    output_of(*TOTORA, "backup", "--verify", "windows.backup")


def test_data_directory_moves_between_the_systems():
    add = 'from shop import inventory; print(inventory.add.wait("pear", 5))'
    words = ("run", "shop:service", "--dev", "--data", "data", "--")
    assert output_of(*WINDOWS_TOTORA, *words, "python", "-c", add) == "5\n"
    assert output_of(*TOTORA, *words, sys.executable, "-c", add) == "10\n"
    assert output_of(*WINDOWS_TOTORA, *words, "python", "-c", add) == "15\n"


def test_ctrl_c_stops_the_node_of_dev():
    """Wine turns SIGINT into Ctrl-C."""
    command = (*WINDOWS_TOTORA, "run", "shop:service", "--dev")
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            assert any("in another terminal" in line for line in process.stderr)
            process.send_signal(signal.SIGINT)
            _, log = process.communicate(timeout=2 * HANG_S)
        finally:
            process.kill()
    assert "node 1 has stopped" in log
    assert "Traceback" not in log


def test_dev_survives_a_server_that_sends_ctrl_c_to_its_console(tmp_path):
    """`uvicorn --reload` does that to restart its worker. Wine has a console only at a terminal."""
    (tmp_path / "server.py").write_text(RELOADING_SERVER)
    command = (*WINDOWS_TOTORA, "run", "shop:service", "--dev", "--", "python", "server.py")
    screen, terminal = os.openpty()
    os.set_blocking(screen, False)
    shown = bytearray()

    def has_ended():
        with suppress(BlockingIOError):
            shown.extend(os.read(screen, 1 << 16))
        return process.poll() is not None

    process = subprocess.Popen(
        command, stdin=terminal, stdout=terminal, stderr=terminal, start_new_session=True
    )
    try:
        eventually_in_thread("totora has ended", has_ended, 4 * HANG_S, 0.1)
    finally:
        process.kill()
        process.wait()
        os.close(screen)
        os.close(terminal)
    assert process.returncode == 15, shown


def test_seed_gives_the_same_files_on_both_systems(tmp_path, monkeypatch):
    def files_of(system, totora):
        folder = tmp_path / system
        folder.mkdir()
        monkeypatch.chdir(folder)
        plan = ("--replay", "7", "--seconds", "5", "--workload", "kv")
        output_of(*totora, "simulate", *plan, "--history", "history.jsonl", "--trace", "trace.jsonl")
        output_of(*totora, "replay", "trace.jsonl")
        return {file.name: sha256(file.read_bytes()).hexdigest() for file in folder.iterdir()}

    on_linux = files_of("linux", TOTORA)
    assert on_linux.keys() == {"history.jsonl", "trace.jsonl", "trace.html"}
    assert json.loads((tmp_path / "linux/history.jsonl").read_bytes().splitlines()[0])
    assert files_of("windows", WINDOWS_TOTORA) == on_linux
