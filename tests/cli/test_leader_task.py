"""The `leader_task` of a service under `totora run`."""

from contextlib import ExitStack

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import totora
from tests.examples.process import Process

pytestmark = pytest.mark.ci

STATE = """
import asyncio, sys
from totora import Service
from totora.objects import Counter

class Runs:
    count = 0

    def apply(self, number: int) -> int:
        self.count += number
        return self.count

    def query(self, _: None) -> int:
        return self.count

def say(text):
    sys.stdout.write(text + "\\n")
    sys.stdout.flush()

def begin(run, lead):
    if run == 1:
        sys.exit("no pears \\udc80" + "!" * 10_000)
    say(f"task runs with {lead.token}")

async def awaiting(lead, add):
    begin(await add(1), lead)
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0.1)
        say("task has ended")

def blocking(lead):
    begin(threaded.wait(threaded.apply, 1), lead)
    lead.lost.wait()
    say("task has ended")

runs = Counter()
objects = Service(runs, leader_task=lambda lead: awaiting(lead, runs.add))
machine = Service(machine=Runs(), leader_task=lambda lead: awaiting(lead, machine.apply))
threaded = Service(machine=Runs(), leader_task=blocking)
"""


def tokens_of(process):
    return [int(line.split()[-1]) for line in process.lines if line.startswith("task runs")]


@pytest.mark.parametrize("service", ["machine", "threaded", "objects"])
def test_task_is_started_again_and_follows_the_leader(tmp_path, service):
    (tmp_path / "state.py").write_text(STATE)
    nodes = "--nodes=" + ",".join(f"{id}={host}:{port}" for id, (host, port) in free_addresses(2).items())
    with ExitStack() as stack:
        hosts = {}
        for id in 1, 2:
            words = "run", f"state:{service}", f"--id={id}", nodes, f"--data={tmp_path / str(id)}"
            hosts[id] = Process(
                tmp_path / f"{id}.out", "support.long_timeouts", "totora", *words, PYTHONPATH=str(tmp_path)
            )
            stack.callback(hosts[id].end)
        (id,) = eventually_in_thread("a task runs", lambda: [id for id in hosts if tokens_of(hosts[id])])
        first, second = hosts[id], hosts[3 - id]
        first.says("starts its failed leader task again in 1 s")
        first.says("in begin")  # That is the traceback.
        status = totora("status", "--check", nodes)
        assert status.code == 1
        assert "leader task that failed in the last minute: SystemExit: no pears" in status.out
        assert len(status.out) < 5_000
        assert not tokens_of(second)

        assert totora("transfer", nodes, "--to", str(3 - id)).code == 0
        first.says("task has ended")
        second.says("task runs")
        assert tokens_of(second) > tokens_of(first)

        first.end()  # So the stop, and no transfer, ends the task.
        second.program.terminate()
        assert second.program.wait(HANG_S) == 0
        assert "task has ended" in second.lines
        assert sum("failed leader task" in line for line in first.lines + second.lines) == 1
