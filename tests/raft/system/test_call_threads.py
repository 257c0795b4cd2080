"""An expired call ends at its next access to the state and nowhere else. Until then, its node reports it."""

import gc
import os
import queue
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from totora import CommandInterrupted, Context, Node, Settings, Table, Transactional, command, query
from totora.cli.support.running import _Signals
from totora.ports import CallInterrupted
from totora.raft.client.diagnosis import diagnose
from totora.raft.system.interpreter import SHARING

ACCESSES = {
    "read": lambda self, _: self.rows[1],
    "write": lambda self, _: self.rows.update({3: 3}),
    "attribute": lambda self, _: self.total,
    "iterator": lambda _, rows: next(rows),
    "direct": lambda self, _: self.count.direct(),
    "context": lambda self, _: Context(self),
}


class Hanging(Transactional):
    rows: Table[int, int]
    total: int

    def __init__(self):
        self._go, self._refused = threading.Event(), queue.Queue()
        super().__init__()

    @command
    def hang(self) -> None:
        self.rows[1] = 1
        rows = iter(self.rows)
        while not self._go.is_set():
            time.sleep(0.001)
        for name, access in ACCESSES.items():
            try:
                access(self, rows)
            except CallInterrupted:
                self._refused.put(name)

    @query
    def count(self) -> int:
        return len(self.rows)


@pytest.mark.slow
def test_expired_command_is_reported_until_it_uses_the_state(monkeypatch):
    monkeypatch.setattr("totora.state.supervision.supervisor.LINGERING_NS", 1)
    hanging, settings = Hanging(), Settings(request_timeout_s=HANG_S, command_timeout_s=1)

    async def scenario():
        async with Node(
            1, free_addresses(1), objects=[hanging], settings=settings, data_dir=":memory:"
        ) as node:
            with pytest.raises(CommandInterrupted):
                await hanging.hang()
            (line,) = (status := node.status()).stuck
            assert "abandoned thread that has been executing Hanging.hang" in line
            assert line.endswith("in hang")
            assert line in diagnose({1: status})
            hanging._go.set()
            await eventually("the end of the thread", lambda: not node.status().abandoned_threads)
            assert (list(hanging._refused.queue), await hanging.count()) == (list(ACCESSES), 0)

    try:
        run(scenario())
    finally:
        hanging._go.set()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_child_of_any_thread_has_no_handler_of_totora():
    def fork_and_terminate():
        if not (child := os.fork()):
            time.sleep(HANG_S if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL else 0)
            os._exit(0)
        os.kill(child, signal.SIGTERM)
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

    def ignore(*_):
        pass

    ignore.__module__ = _Signals.__module__
    before = signal.signal(signal.SIGTERM, ignore)
    try:
        with ThreadPoolExecutor(1) as pool:
            assert pool.submit(fork_and_terminate).result() == fork_and_terminate() == -signal.SIGTERM
    finally:
        signal.signal(signal.SIGTERM, before)


def test_call_that_never_ends_does_not_postpone_collections_for_ever(monkeypatch):
    before = gc.get_threshold()
    SHARING.add(call := object())
    try:
        SHARING.review()
        assert gc.get_threshold() != before
        monkeypatch.setattr("totora.raft.system.interpreter.POSTPONED_S_MAX", -1)
        SHARING.review()
        assert gc.get_threshold() == before
    finally:
        SHARING.remove(call)
