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

from support.waiting import HANG_S

pytestmark = pytest.mark.slow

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


class Adapter:
    """The editor's side, to which the debugger in the process connects. It waits for the first breakpoint."""

    def __init__(self, stream):
        self._stream, self._numbers = stream, count(1)
        self.send("initialize", adapterID="test")
        self.send("attach", justMyCode=False)
        self.send("configurationDone")
        self.thread = self.wait_for("stopped")["threadId"]

    def send(self, command, **arguments):
        request = {"seq": next(self._numbers), "type": "request", "command": command, "arguments": arguments}
        body = json.dumps(request).encode()
        self._stream.write(b"Content-Length: %d\r\n\r\n%s" % (len(body), body))
        self._stream.flush()

    def wait_for(self, name):
        while True:
            size = int(self._stream.readline().split()[1])
            message = json.loads(self._stream.read(size + 2))
            if name in (message.get("event"), message.get("command")):
                return message["body"]

    def evaluate(self, expression):
        self.send("stackTrace", threadId=self.thread)
        frame = self.wait_for("stackTrace")["stackFrames"][0]["id"]
        self.send("evaluate", expression=expression, frameId=frame, context="repl")
        return self.wait_for("evaluate")["result"]


@contextmanager
def at_breakpoint(directory, program, last_output, *runner):
    """Run the program, in which `ATTACH` connects the debugger. It continues after the block."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        attach = f"import debugpy; debugpy.connect({server.getsockname()}); debugpy.wait_for_client()"
        (directory / "main.py").write_text(program.replace("ATTACH", attach))
        with (
            terminal(directory, *runner, "main.py") as answer,
            server.accept()[0] as connection,
            connection.makefile("rwb") as stream,
        ):
            connection.settimeout(2 * HANG_S)
            yield (adapter := Adapter(stream))
            adapter.send("continue", threadId=adapter.thread)
            answer("", last_output)


def test_debugpy_waits_in_a_test(tmp_path):
    program = "import app\nwith app.service.testing(): ATTACH; app.order()"
    with at_breakpoint(tmp_path, program, "ordered 3333") as adapter:
        time.sleep(LIMIT_S + 1)
        assert adapter.evaluate("total") == "3333"


NOTES = """
import contextlib, threading
from totora.sqlite.default import connect, service

def serve():  # Like the other threads of a web server, it is suspended too.
    while not threading.Event().wait(0.05):
        pass

with BLOCK:
    db = connect(timeout=60)
    db.execute("CREATE TABLE notes (text)")
    ATTACH
    threading.Thread(target=serve, daemon=True).start()
    db.execute("INSERT INTO notes VALUES ('open')")
    breakpoint()
    print("stored", *db.execute("SELECT count(*) FROM notes"), flush=True)
"""
DEV = "-m", "totora", "run", "totora.sqlite.default:service", "--dev", "--", sys.executable


@pytest.mark.parametrize(
    ("block", "runner"), [("service.testing()", ()), ("contextlib.nullcontext()", DEV)], ids=["test", "dev"]
)
def test_statements_work_at_a_breakpoint_of_debugpy(tmp_path, block, runner):
    with at_breakpoint(tmp_path, NOTES.replace("BLOCK", block), "stored (2,)", *runner) as adapter:
        time.sleep(LIMIT_S)  # Each thread wakes up meanwhile, and would be suspended.
        assert adapter.evaluate("db.execute('SELECT * FROM notes').fetchall()") == "[('open',)]"
        assert adapter.evaluate("connect(timeout=60).execute('SELECT * FROM notes').fetchall()") == "[]"
        adapter.evaluate("db.executescript('INSERT INTO notes VALUES (2)')")
