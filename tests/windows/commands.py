"""The command line on Windows."""

import json
import os
import socket
import subprocess
import sys
from contextlib import contextmanager

import pytest
from click.testing import CliRunner

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.windows.programs import SHOP, TOTORA, listed
from totora.cli.commands import totora as commands

ADD = 'from shop import inventory; print(inventory.add.wait("pear", 5))'


@pytest.fixture(autouse=True)
def shop(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    (tmp_path / "shop.py").write_text(SHOP)
    yield
    sys.modules.pop("shop", None)


def totora(*words, code=0, stdin=""):
    ended = subprocess.run(
        [*TOTORA, *words], input=stdin, capture_output=True, text=True, timeout=4 * HANG_S, check=False
    )
    assert "Traceback" not in ended.stderr, ended.stderr
    assert ended.returncode == code, ended.stderr
    return ended


def in_process(*words, code=0):
    """Like `totora`, but faster, because Python takes seconds to start under Wine."""
    ended = CliRunner().invoke(commands, words, catch_exceptions=False)
    assert ended.exit_code == code, ended.stderr
    return ended


@contextmanager
def running(log, *words):
    # A killed process cannot remove its temporary files, so they belong in the directory of the test.
    variables = os.environ | {"TMPDIR": str(log.parent)}
    with (
        log.open("wb") as output,
        subprocess.Popen(
            [*TOTORA, *words], stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=variables
        ) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


def wait_for_text(log, text, count=1):
    eventually_in_thread(f"{text!r} in {log}", lambda: log.read_text().count(text) >= count, 2 * HANG_S, 0.1)


def can_bind(address):
    try:
        socket.create_server(address).close()
    except OSError:
        return False
    return True


def test_service_of_the_readme_keeps_its_data():
    for output in ("5\n", "10\n"):
        ended = totora("run", "shop:service", "--dev", "--data", "data", "--", "python", "-c", ADD)
        assert ended.stdout == output
        assert ended.stderr.count("use Linux for production") == 1
        assert "$env:TOTORA_NODES='1=127.0.0.1:" in ended.stderr
        assert "node 1 has stopped" in ended.stderr


def test_dev_returns_the_code_of_the_command_or_says_that_it_is_missing():
    totora("run", "shop:service", "--dev", "--", "python", "-c", "raise SystemExit(7)", code=7)
    assert "cannot run 'missing'" in totora("run", "shop:service", "--dev", "--", "missing", code=1).stderr


def test_dev_reloads_and_leaves_no_process_if_it_is_killed(tmp_path):
    """The command starts another process, which holds a port."""
    node, server = free_addresses(2).values()
    child = f"import socket, time; port = socket.create_server({server}); print('serves', flush=True); time.sleep(600)"
    parent = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {child!r}])"
    log = tmp_path / "log"
    with running(
        log, "run", "shop:service", "--dev", "--bind", f"{node[0]}:{node[1]}", "--", "python", "-c", parent
    ):
        wait_for_text(log, "serves")
        (tmp_path / "shop.py").write_text(SHOP + "\n# changed\n")
        wait_for_text(log, "listens on", count=2)
        assert "node 1 has stopped" in log.read_text()
        assert not can_bind(server)
    eventually_in_thread("the ports are free", lambda: can_bind(node) and can_bind(server))


def test_dev_resets_a_state_that_the_new_code_does_not_fit(tmp_path):
    server = 'import shop, time; print("has", shop.inventory.add.wait("pear", 5)); time.sleep(600)'
    log = tmp_path / "log"
    with running(log, "run", "shop:service", "--dev", "--", "python", "-u", "-c", server):
        wait_for_text(log, "has 5")
        (tmp_path / "shop.py").write_text(SHOP.replace("stock", "renamed"))
        wait_for_text(log, "listens on", count=2)
        wait_for_text(log, "the state is empty now")
        wait_for_text(log, "has 5", count=2)


def test_data_of_a_service_is_changed_exported_and_restored(tmp_path):
    nodes = listed(free_addresses(1))
    address = nodes.removeprefix("1=")
    cluster = ("--nodes", nodes, "--objects", "shop:service")
    log = tmp_path / "log"
    with running(log, "run", "shop:service", "--id", "1", "--nodes", nodes, "--data", "data"):
        wait_for_text(log, "became the leader")
        assert totora("call", *cluster, "Inventory.add", "*.py", "3").stdout == "3\n"
        in_process("export", *cluster, "records.jsonl")
        assert '"*.py"' in (tmp_path / "records.jsonl").read_text()
        in_process("import", *cluster, "records.jsonl", "--dry-run")
        in_process("export", *cluster, "--sqlite", "shop.db")
        in_process("export", *cluster, "--sqlite", "shop.db", "--force")
        in_process("backup", "--nodes", nodes, "shop.backup")
        in_process("backup", "--nodes", nodes, "shop.backup", "--force")
    in_process("verify", "--data", "data")
    in_process("restore", "shop.backup", "--data", "restored", "--id", "1", "--address", address, "--write")
    in_process("check-upgrade", "--objects", "shop:service", "--data", "restored")
    assert "*.py" in in_process("state", "--objects", "shop:service", "--data", "restored").stdout


def test_append_reads_pipes_and_files_as_they_are(tmp_path):
    nodes = listed(free_addresses(1))
    log = tmp_path / "log"
    (tmp_path / "lines").write_bytes(b"a\x1ab\r\nc\n")
    with running(log, "node", "--id", "1", "--nodes", nodes, "--data", ":memory:"):
        wait_for_text(log, "became the leader")
        totora("append", "--nodes", nodes, "lines")
        totora("append", "--nodes", nodes, stdin="d\ne\n")
        lines = in_process("log", "--nodes", nodes, "--json").stdout.splitlines()
    assert [json.loads(line)["value"] for line in lines] == ["a\x1ab", "c", "d", "e"]


def test_pipes_carry_utf_8_and_may_be_closed(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONIOENCODING", raising=False)
    nodes = listed(free_addresses(1))
    log = tmp_path / "log"
    text = "Größe 数据 " + "x" * 200

    def first_line(*words):
        pipe = subprocess.PIPE
        command = [*TOTORA, "log", "--nodes", nodes, *words]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe) as process:
            line = process.stdout.readline()
            process.stdout.close()
            assert process.stderr.read() == b""
        assert process.returncode == 1
        return line

    with running(log, "node", "--id", "1", "--nodes", nodes, "--data", ":memory:"):
        wait_for_text(log, "became the leader")
        lines = f"{text}\r\n".encode() * 2_000
        subprocess.run([*TOTORA, "append", "--nodes", nodes], input=lines, capture_output=True, check=True)
        assert text in first_line().decode("utf-8")
        assert json.loads(first_line("--json").decode("ascii"))["value"] == text


def test_second_signal_ends_a_blocked_loop_with_a_message():
    program = """
import asyncio, time
from totora.cli.support.blocked_loop import count_signal

async def main():
    for _ in range(2):
        count_signal(asyncio.get_running_loop(), 2)
    time.sleep(600)

asyncio.run(main())
"""
    ended = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, timeout=4 * HANG_S, check=False
    )
    assert ended.returncode == 130
    assert b"ends without clean-up" in ended.stderr


@pytest.mark.parametrize(
    "words",
    [
        "backup",
        "export",
        "export --sqlite",
        "restore file --data",
        "replay file --output",
        "simulate --trace",
        "node --data",
    ],
)
@pytest.mark.parametrize("name", ["a?b", "at-12:30"])
def test_name_that_windows_forbids_is_refused(words, name):
    assert "Windows does not allow" in in_process(*words.split(), name, code=2).stderr


def test_demo_loses_no_line():
    assert '"took_over"' in totora("demo", "--entries", "2000", "--json").stdout


def test_campaign_runs_in_workers_and_writes_its_ledger(tmp_path):
    totora(
        "simulate",
        "--seeds",
        "1:3",
        "--seconds",
        "2",
        "--workload",
        "log",
        "--jobs",
        "2",
        "--ledger",
        "ledger",
    )
    ledger = (tmp_path / "ledger").read_bytes()
    assert ledger.count(b"\n") >= 3
    assert b"\r" not in ledger


@pytest.mark.parametrize(
    "words", ["lock name", "elect name", "once name --per 1h", "run shop:service --id 1 --data data"]
)
def test_supervising_a_command_is_refused(words, tmp_path):
    ended = in_process(*words.split(), "--nodes", listed(free_addresses(1)), "--", "python", "-V", code=1)
    (line,) = ended.stderr.splitlines()
    assert line.endswith("use WSL or a container")
    assert not (tmp_path / "data").exists()


def test_every_command_has_its_help():
    for name in commands.list_commands(None):
        assert f"totora {name}" in in_process(name, "--help").stdout
