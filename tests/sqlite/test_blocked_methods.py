"""A method that blocks in Python, or ends its process, does not take the cluster with it."""

import asyncio
import shutil
import threading
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.machinery import probe
from totora import Client, Node, RaftError, Settings, SqliteMachine, command
from totora.errors import CommandInterrupted
from totora.ports import CallInterrupted
from totora.raft.storage.file_names import ATTEMPTS
from totora.sqlite.methods import call_watch
from totora.state.supervision import supervisor

pytestmark = pytest.mark.slow

SETTINGS = Settings(command_timeout_s=0.5, request_timeout_s=HANG_S)
begun = []
late_errors = []
released = threading.Event()


class Blocking(Exception):
    def __conform__(self, protocol):
        return released.wait()

    def __str__(self):
        return str(released.wait())


class BlockingDict(dict):
    def __getitem__(self, key):
        return released.wait()


def throw(error):
    raise error


FAULTS = {
    "adapter of a write": lambda db: db.execute("INSERT INTO rows VALUES (?)", [Blocking()]),
    "adapter of a read": lambda db: db.execute("SELECT ?", [Blocking()]),
    "dict": lambda db: db.execute("SELECT :n", BlockingDict(n=1)),
    "generator": lambda db: db.executemany("INSERT INTO rows VALUES (?)", ([released.wait()] for _ in "a")),
    "text of an error": lambda _: throw(Blocking()),
    "KeyboardInterrupt": lambda _: throw(KeyboardInterrupt()),
}


class Mill(SqliteMachine):
    tables = "CREATE TABLE rows (n)"

    @command
    def work(self, blocks: bool) -> int:
        self.db.execute("INSERT INTO rows VALUES (?)", (self.version,))
        if blocks:
            begun.append(self)
            released.wait()
            try:
                self.db.execute("INSERT INTO rows VALUES (2)")
            except BaseException as error:
                late_errors.append(type(error))
                raise
        return self.db.execute("SELECT count(*) FROM rows").fetchone()[0]

    @command
    def second(self, blocks: bool) -> int:
        return self.work.direct(blocks)

    @command
    def third(self, blocks: bool) -> int:
        with self.db:
            return self.work.direct(blocks)

    @command
    def fail(self, fault: str) -> None:
        self.work.direct(False)
        FAULTS[fault](self.db)


def new_client(addresses):
    mill = Mill()
    return Client(addresses, machine=mill, settings=SETTINGS), mill


@pytest.fixture(autouse=True)
def _reset(monkeypatch):
    monkeypatch.setattr(supervisor, "LINGERING_NS", 1)
    begun.clear()
    late_errors.clear()
    released.clear()


@pytest.mark.parametrize("size", [1, 3])
def test_blocking_methods_are_abandoned_without_an_effect(tmp_path, size):
    addresses = free_addresses(size)
    nodes = []

    def problems():
        return [why for node in nodes for why in node.status().stuck if "abandoned" in why]

    async def scenario():
        async with AsyncExitStack() as stack:
            for id in addresses:
                node = Node(id, addresses, machine=Mill(), data_dir=tmp_path / str(id), settings=SETTINGS)
                nodes.append(await stack.enter_async_context(node))
            client, mill = new_client(addresses)
            await stack.enter_async_context(client)
            stack.callback(released.set)
            for count, method in enumerate((mill.work, mill.second, mill.third), 1):
                calls = mill.work(False), method(True), mill.work(False)
                before, error, after = await asyncio.gather(*calls, return_exceptions=True)
                assert isinstance(error, CommandInterrupted)
                assert {before, after} == {2 * count - 1, 2 * count}
            await eventually("the status names the calls", lambda: len(problems()) >= 3)
            assert all("Mill." in why and "test_blocked_methods.py" in why for why in problems())
            released.set()
            await eventually("the calls end", lambda: not problems())
            assert await mill.work(False) == 7
            # They must not even reach their connection, which another thread gives up.
            assert set(late_errors) == {CallInterrupted}

    run(scenario())


@pytest.mark.parametrize("fault", FAULTS)
def test_node_continues_wherever_code_of_the_user_fails_to_return(fault):
    async def scenario():
        mill = Mill()
        async with (
            Node(1, free_addresses(1), machine=mill, settings=SETTINGS, data_dir=":memory:"),
            AsyncExitStack() as stack,
        ):
            stack.callback(released.set)
            with pytest.raises(CommandInterrupted):
                await mill.fail(fault)
            assert await mill.work(False) == 1

    run(scenario())


def test_node_stops_with_too_many_abandoned_commands(monkeypatch):
    monkeypatch.setattr(call_watch, "ABANDONED_MAX", 0)

    async def scenario():
        async with AsyncExitStack() as stack:
            stack.callback(released.set)
            await (
                node := Node(
                    1, free_addresses(1), machine=(mill := Mill()), settings=SETTINGS, data_dir=":memory:"
                )
            ).start()
            stack.push_async_callback(node.stop)
            with pytest.raises(RaftError):
                await mill.work(True)
            assert "abandoned commands have not ended" in str(await node.stopped())

    run(scenario())


def test_call_that_has_ended_its_process_twice_fails(tmp_path):
    addresses = free_addresses(1)
    data, note = tmp_path / "data", tmp_path / "note"

    def new_node():
        return Node(
            1, addresses, machine=Mill(), data_dir=data, settings=replace(SETTINGS, command_timeout_s=HANG_S)
        )

    async def end_during_the_call(node):
        """A stop clears the note of the call, so this keeps the file as a crash would leave it."""
        try:
            await eventually("the call runs", lambda: begun)
            shutil.copy(data / ATTEMPTS, note)
            probe.runtime(node).fail(RuntimeError("a crash"))
        finally:
            released.set()
            await node.stop()
        shutil.copy(note, data / ATTEMPTS)
        begun.clear()
        released.clear()

    async def scenario():
        await (node := new_node()).start()
        client, mill = new_client(addresses)
        async with client:
            call = asyncio.ensure_future(mill.work(True))
            await end_during_the_call(node)
            await (node := new_node()).start()
            await end_during_the_call(node)
            released.set()
            async with new_node():
                with pytest.raises(RaftError, match=r"ended 2 times during .*work"):
                    await call
                assert await mill.work(False) == 1

    run(scenario())
