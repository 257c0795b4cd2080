"""A developer stays at a breakpoint for longer than every limit, with pdb at a terminal and with debugpy."""

import json
import os
import pty
import socket
import subprocess
import sys
import time
from contextlib import contextmanager
from itertools import count

import pytest

pytestmark = pytest.mark.ci

LIMIT_S = 4

APP = f"""
from totora import Service, Settings, Transactional, command
from totora.objects import Locks

class Shop(Transactional):
    @command
    def order(self, cents: int) -> int:
        total = cents * 3
        if cents < 0:
            raise ValueError("too little")
        breakpoint()
        return total

shop, locks = Shop(), Locks()
service = Service(shop, locks, settings=Settings(command_timeout_s={LIMIT_S}, request_timeout_s=60))

def order():
    with locks.lock("shop", ttl_s={LIMIT_S}):
        total = shop.order.using(timeout_s={LIMIT_S}).wait(1111)
    print("ordered", total, flush=True)

def test_order():
    with service.testing():
        order()
        shop.order.wait(-2222)
"""


@contextmanager
def terminal(directory, *arguments):
    """Run Python. Yields a function that types a text, and reads until another one appears."""
    (directory / "app.py").write_text(APP)
    ours, theirs = pty.openpty()
    env = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("PYTEST", "PYTHONBREAK", "COV"))
    }
    env |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TERM": "dumb"}

    def answer(typed, expected):
        os.write(ours, typed.encode())
        seen = b""
        while expected.encode() not in seen:
            try:
                read = os.read(ours, 1)
            except OSError:
                read = b""
            assert read, seen.decode()
            seen += read
        return seen.decode()

    line = [sys.executable, *arguments]
    with subprocess.Popen(
        line, cwd=directory, env=env, stdin=theirs, stdout=theirs, stderr=theirs
    ) as process:
        os.close(theirs)
        try:
            yield answer
            process.wait(60)
        finally:
            process.terminate()
            os.close(ours)


def stay_in_pdb(answer):
    answer("", "(Pdb)")
    time.sleep(LIMIT_S + 1)
    assert "3333" in answer("p total\n", "(Pdb)")


def test_pdb_waits_in_a_test_and_opens_in_the_failed_command(tmp_path):
    with terminal(tmp_path, "-m", "pytest", "--pdb", "-c", os.devnull, "--rootdir=.", "app.py") as answer:
        stay_in_pdb(answer)
        assert "ordered 3333" in answer("continue\n", "(Pdb)")
        assert "-6666" in answer("p total\n", "(Pdb)")
        answer("continue\n", "1 failed")


def test_pdb_waits_under_dev(tmp_path):
    web = sys.executable, "-c", "import app; app.order()"
    with terminal(tmp_path, "-m", "totora", "run", "app:service", "--dev", "--", *web) as answer:
        stay_in_pdb(answer)
        answer("continue\n", "ordered 3333")


def test_debugpy_waits_in_a_test(tmp_path):
    """This test is the adapter, to which the debugger in the process connects."""
    numbers = count(1)

    def send(command, **arguments):
        request = {"seq": next(numbers), "type": "request", "command": command, "arguments": arguments}
        body = json.dumps(request).encode()
        connection.sendall(b"Content-Length: %d\r\n\r\n%s" % (len(body), body))

    def wait_for(event):
        while True:
            size = int(stream.readline().split()[1])
            if (message := json.loads(stream.read(size + 2))).get("event") == event:
                return message["body"]

    with socket.create_server(("127.0.0.1", 0)) as server:
        start = f"import app, debugpy\nwith app.service.testing(): debugpy.connect({server.getsockname()}); "
        with (
            terminal(tmp_path, "-c", start + "debugpy.wait_for_client(); app.order()") as answer,
            server.accept()[0] as connection,
            connection.makefile("rb") as stream,
        ):
            send("initialize", adapterID="test")
            send("attach")
            send("configurationDone")
            thread = wait_for("stopped")["threadId"]
            time.sleep(LIMIT_S + 1)
            send("continue", threadId=thread)
            answer("", "ordered 3333")
