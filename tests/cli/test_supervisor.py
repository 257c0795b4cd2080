"""Tests that all processes of a command under `totora lock` and `totora elect` end: after signals, a lost lock, or SIGKILL."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import running_cluster, started
from totora.cli.support import supervisor

JOB = """
trap '' HUP
sleep 600 &
(setsid sleep 600 & echo $! >{out}.3)
echo $! >{out}.2
echo $$ >{out}.1
wait
"""
"""A script that starts a program, and another one in a separate session, whose parent ends at once."""


def pids(out: Path) -> list[int]:
    """Return the IDs of the job's three processes, once they run."""

    def found() -> list[int] | None:
        files = [out.with_name(f"{out.name}.{number}") for number in (1, 2, 3)]
        texts = [file.read_text() for file in files if file.exists()]
        return [int(text) for text in texts] if len(texts) == 3 and all(texts) else None

    return eventually_in_thread("the job runs", found)


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def expect_gone(running: list[int]) -> None:
    eventually_in_thread("all have ended", lambda: not any(map(is_running, running)))


@contextmanager
def supervised(
    *command: str, grace_s: float = 5.0
) -> Generator[tuple[subprocess.Popen[bytes], socket.socket]]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        words = [
            sys.executable,
            "-I",
            "-S",
            supervisor.__file__,
            str(theirs.fileno()),
            str(grace_s),
            "keep",
            "hup",
            *command,
        ]
        with subprocess.Popen(words, pass_fds=(theirs.fileno(),)) as process:
            theirs.close()
            try:
                yield process, ours
            finally:
                ours.close()
                process.wait(HANG_S)


def test_exit_code_is_forwarded() -> None:
    for command, code in (("exit 7", 7), ("kill -9 $$", 137)):
        with supervised("sh", "-c", command) as (process, _):
            assert process.wait(HANG_S) == code


def test_exec_failure_is_reported() -> None:
    with supervised("nobody-has-this") as (process, control):
        assert process.wait(HANG_S) == 126
        assert control.recv(100) == b"No such file or directory"


@pytest.mark.parametrize("message", [b"stop 5\n", b""], ids=["told to", "totora died"])
def test_descendants_are_terminated(message: bytes, tmp_path: Path) -> None:
    out = tmp_path / "out"
    with supervised("sh", "-c", JOB.format(out=out)) as (process, control):
        running = pids(out)
        control.sendall(message)
        if not message:
            control.close()
        assert process.wait(HANG_S) == 143
        expect_gone(running)


def test_unresponsive_process_is_killed(tmp_path: Path) -> None:
    out = tmp_path / "out"
    with supervised("sh", "-c", f"trap '' TERM; echo $$ >{out}; while :; do sleep 600; done") as (
        process,
        control,
    ):
        eventually_in_thread("it runs", lambda: out.exists() and out.read_text())
        control.sendall(b"stop 0.01\n")
        assert process.wait(HANG_S) == 143
        expect_gone([int(out.read_text())])


@pytest.fixture
def _default_signals() -> Iterator[None]:
    """Programs must receive these signals even if the tests run under `nohup` or in the background of a shell."""
    numbers = (signal.SIGHUP, signal.SIGQUIT)
    before = [signal.signal(number, signal.SIG_DFL) for number in numbers]
    yield
    for number, handler in zip(numbers, before, strict=True):
        signal.signal(number, handler)


@pytest.mark.ci
@pytest.mark.usefixtures("_default_signals")
def test_killed_lock_leaves_nothing_running(tmp_path: Path) -> None:
    out = tmp_path / "out"
    with running_cluster(tmp_path, 1, command="serve") as cluster:
        for number in (signal.SIGKILL, signal.SIGHUP, signal.SIGQUIT, signal.SIGTERM):
            with started(
                "lock",
                number.name,
                "--ttl",
                "60",
                "--",
                "sh",
                "-c",
                JOB.format(out=out),
                TOTORA_NODES=cluster.node_list,
            ) as lock:
                running = pids(out)
                os.kill(lock.pid, number)
                lock.wait(HANG_S)
                expect_gone(running)
            for number_ in (1, 2, 3):
                out.with_name(f"out.{number_}").unlink()


def test_returns_after_process_group_without_subreaper() -> None:
    """As on macOS. A process that does not notice the end would wait for the whole grace time, here days."""
    command = subprocess.Popen(
        [sys.executable, "-c", "import time; time.sleep(3600)"], stdin=subprocess.DEVNULL, process_group=0
    )
    reaper = threading.Thread(target=command.wait)
    reaper.start()
    supervisor.stop_all(adopts=False, first=command.pid, grace_s=1e6)
    reaper.join()
    assert command.returncode == -signal.SIGTERM


@pytest.mark.parametrize("number", [signal.SIGPIPE, signal.SIGXFSZ, signal.SIGTERM, signal.SIGHUP])
def test_command_has_default_signal_actions(number):
    with supervised("sh", "-c", f"ulimit -c 0; kill -{number.value} $$") as (process, _):
        assert process.wait(HANG_S) == 128 + number
