"""A node names a call that never returns, and a second signal ends its process."""

import json
import signal
import sys
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.waiting import eventually_in_thread

pytestmark = pytest.mark.slow

PROGRAM = """
import sys
from totora import Context, Replicated, Service, command, query

def climb():
    while True: pass  # the line

class Folders(Replicated):
    @command
    def move(self) -> None:
        climb()

    @command
    def move_later(self) -> None:
        Context(self).after(0, self.move)

    @query
    def top(self) -> None:
        climb()

folders = Folders()
service = Service(folders)

if __name__ == "__main__":
    getattr(folders, sys.argv[1]).using(timeout_s=60).wait()
"""
PLACE = 'File "folders.py", line 6, in climb'


@pytest.fixture
def processes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TOTORA_NODES", "1={}:{}".format(*free_addresses(1)[1]))
    Path("folders.py").write_text(PROGRAM)
    with Processes(tmp_path) as processes:
        yield processes


def start_node(processes, *words):
    run = "run", "folders:service", "--id=1", "--data=data", "--json"
    return processes.start(1, [sys.executable, "-m", "totora.cli", *run, *words])


def logged(processes, event):
    def find():
        return next((each for each in map(json.loads, processes.lines(1)) if each["event"] == event), None)

    return eventually_in_thread(event, find)


def signal_until_ended(node, number):
    """Signals that arrive together count as one."""
    eventually_in_thread("the end", lambda: node.send_signal(number) or node.poll() is not None, every_s=0.2)
    assert node.poll() == 128 + number


@pytest.mark.parametrize(
    ("method", "call", "remedy", "number"),
    [
        ("move_later", "Folders.move by a timer", "--skip-entry", signal.SIGINT),
        ("top", "Folders.top", "Transactional", signal.SIGTERM),
    ],
)
def test_call_is_named_while_the_node_wraps_a_command(processes, method, call, remedy, number):
    caller = f"import folders, time; folders.folders.{method}.using(timeout_s=60).wait(); time.sleep(60)"
    node = start_node(processes, "--", sys.executable, "-c", caller)
    line = logged(processes, "still_running")
    assert (line["call"], line["place"]) == (call, PLACE)
    assert remedy in line["remedy"]
    signal_until_ended(node, number)


def test_command_is_named_again_after_a_restart_and_the_remedy_works(processes):
    node = start_node(processes)
    processes.start(2, [sys.executable, "folders.py", "move"])
    for skips in range(2):
        line = logged(processes, "still_running")
        assert (line["call"], line["place"]) == ("Folders.move", PLACE)
        assert f"--skip-entry {line['index']}," in line["remedy"]
        signal_until_ended(node, signal.SIGTERM)
        node = start_node(processes, *[f"--skip-entry={line['index']}"] * skips)
    assert logged(processes, "command_skipped")["index"] == line["index"]
