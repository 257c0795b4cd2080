"""SIGHUP ends a node only if it can mean that the node's terminal was closed."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import environment

pytestmark = pytest.mark.slow

PROGRAM = """
import fcntl, runpy, signal, termios
signal.signal(signal.SIGHUP, signal.SIG_DFL)
{}
runpy.run_module("totora.cli", run_name="__main__")
"""


@contextmanager
def leader(folder, command, preparation="", stdin=subprocess.DEVNULL):
    """Run a node in a session of its own, with its output in the file `log`."""
    peer, client = (f"{host}:{port}" for host, port in free_addresses(2).values())
    options = ["--id=1", f"--nodes=1={peer}", "--data=data"]
    if command == "etcd":
        options = [f"--{name}-client-urls=http://{client}" for name in ("listen", "advertise")]
        options += [f"--{name}-peer-urls=http://{peer}" for name in ("listen", "initial-advertise")]
    words = sys.executable, "-c", PROGRAM.format(preparation), *command.split(), *options
    with (
        (folder / "log").open("w") as log,
        subprocess.Popen(
            words, cwd=folder, env=environment(), stdin=stdin, stdout=log, stderr=log, start_new_session=True
        ) as node,
    ):
        try:
            eventually_in_thread("it leads", lambda: "became the leader" in (folder / "log").read_text())
            yield node
        finally:
            node.kill()


@pytest.mark.parametrize("command", ["node", "serve", "run totora.sqlite.default:service", "etcd"])
def test_node_without_a_terminal_survives(tmp_path, command):
    with leader(tmp_path, command) as node:
        node.send_signal(signal.SIGHUP)
        with pytest.raises(subprocess.TimeoutExpired):
            node.wait(0.5)
        node.terminate()
        assert node.wait(HANG_S) == 0


def test_handler_of_the_program_stays(tmp_path):
    handler = "signal.signal(signal.SIGHUP, lambda *_: open('handled', 'w').close())"
    with leader(tmp_path, "node", handler) as node:
        node.send_signal(signal.SIGHUP)
        eventually_in_thread("the handler runs", (tmp_path / "handled").exists)


def test_node_ends_with_its_terminal(tmp_path):
    window, terminal = (os.fdopen(each, "rb") for each in os.openpty())
    with window, terminal, leader(tmp_path, "node", "fcntl.ioctl(0, termios.TIOCSCTTY, 0)", terminal) as node:
        window.close()
        assert node.wait(HANG_S) == -signal.SIGHUP
