"""The `leader_task` of a service under `totora run`."""

import asyncio
from contextlib import ExitStack, contextmanager, suppress
from queue import SimpleQueue

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import totora
from tests.examples.process import Process
from totora import Node
from totora.facade.service.leader_task import LeaderTask

pytestmark = pytest.mark.slow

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


def second_run(prepare, check):
    """The result of `check` in the run after one that has called `prepare`, and then failed."""
    prepared, results = [], SimpleQueue()

    async def task(lead):
        if not prepared:
            prepared.append(prepare(lead))
            await asyncio.sleep(0)
            raise ValueError("no pears")
        results.put(check(*prepared))

    with running(task):
        return results.get(timeout=HANG_S)


@contextmanager
def running(task):
    runner = LeaderTask(task, connect=lambda node: None)
    try:
        with Node(1, "1=127.0.0.1:1", bind=("127.0.0.1", 0), entry_type=str, data_dir=":memory:") as node:
            runner.start(node)
            yield
    finally:
        asyncio.run(runner.finish())


def test_runs_share_an_event_loop():
    """The queues and connection pools of a module work only on the event loop that has used them first."""
    assert second_run(
        lambda lead: asyncio.get_running_loop(), lambda loop: loop is asyncio.get_running_loop()
    )


def test_workers_of_a_failed_run_are_stopped():
    def start_worker(lead):
        return lead, asyncio.create_task(asyncio.to_thread(lead.lost.wait))

    assert second_run(start_worker, lambda first: first[0].lost.is_set() and first[1].cancelled())


def test_cleanup_of_a_failed_run_sees_that_it_has_ended(caplog):
    """A cleanup that waits for its thread would otherwise hide the failure, and prevent the next run."""

    async def child(lead):
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        return lead.lost.is_set(), "no pears" in caplog.text

    assert second_run(lambda lead: asyncio.create_task(child(lead)), asyncio.Task.result) == (True, True)


def test_tasks_of_a_finished_run_continue_while_the_node_leads():
    children, steps = [], SimpleQueue()

    async def child():
        try:
            await asyncio.sleep(0.05)
            steps.put("works")
            await asyncio.Event().wait()
        finally:
            steps.put("cancelled")

    async def task(lead):
        children.append(asyncio.create_task(child()))

    with running(task):
        assert steps.get(timeout=HANG_S) == "works"
    assert [each.cancelled() for each in children] == [True]


BLOCKED = """
import asyncio, os, signal, threading
from totora import LocalFailure, Service

class Broken:
    def apply(self, number: int) -> None:
        raise LocalFailure("the disk is gone")

    def query(self, _: None) -> None:
        pass

async def task(lead):
    blocked = asyncio.get_running_loop().run_in_executor(None, threading.Event().wait)
    {end}
    await blocked

service = Service(machine=Broken(), leader_task=task)
"""


@pytest.mark.parametrize(
    ("end", "code"),
    [("await service.apply(1)", 1), ("os.kill(os.getpid(), signal.SIGTERM)", 0)],
    ids=["failure", "signal"],
)
def test_blocked_thread_does_not_keep_the_process(tmp_path, end, code):
    (tmp_path / "state.py").write_text(BLOCKED.format(end=end))
    nodes = "--nodes=1={}:{}".format(*free_addresses(1)[1])
    ended = totora(
        "run", "state:service", "--id=1", nodes, "--data", tmp_path / "data", PYTHONPATH=str(tmp_path)
    )
    assert ended.code == code, ended.err
    assert "threads that still run" in ended.err
