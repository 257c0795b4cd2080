"""A method that blocks in Python, or ends its process, does not take the cluster with it."""

from __future__ import annotations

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
from totora.raft.state.stored import call_watch
from totora.raft.storage.file_names import ATTEMPTS

SETTINGS = Settings(command_timeout_s=0.5, request_timeout_s=HANG_S)
begun = []
released = threading.Event()


class Mill(SqliteMachine):
    tables = "CREATE TABLE rows (n)"

    @command
    def work(self, blocks: bool) -> int:
        self.db.execute("INSERT INTO rows VALUES (1)")
        if blocks:
            begun.append(self)
            released.wait()
        return self.db.execute("SELECT count(*) FROM rows").fetchone()[0]

    @command
    def other(self) -> int:
        return self.work.direct(False)


def new_client(addresses):
    mill = Mill()
    return Client(addresses, machine=mill, settings=SETTINGS), mill


@pytest.fixture(autouse=True)
def _reset(monkeypatch):
    monkeypatch.setattr(call_watch, "LATE_TICKS_MAX", 2)
    begun.clear()
    released.clear()


@pytest.mark.ci
def test_blocking_method_leaves_a_leader_for_the_others(tmp_path):
    addresses = free_addresses(3)
    nodes = []

    def problems():
        return [why for node in nodes if (why := node.status().unusable)]

    async def scenario():
        async with AsyncExitStack() as stack:
            for id in addresses:
                node = Node(id, addresses, machine=Mill(), data_dir=tmp_path / str(id), settings=SETTINGS)
                nodes.append(await stack.enter_async_context(node))
            client, mill = new_client(addresses)
            await stack.enter_async_context(client)
            stack.callback(released.set)
            for count in 1, 2:
                with pytest.raises(RaftError, match=r"work did not end .* at an earlier leader"):
                    await mill.work(True)
                assert len(begun) == len(problems()) == count, "a retry blocks no further node"
                assert await mill.other() == count
            assert "work, which has exceeded command_timeout_s" in problems()[0]
            assert "test_blocked_methods.py" in problems()[0]
            with pytest.raises(RaftError, match="still block the nodes"):
                await mill.work(True)
            released.set()
            await eventually("the nodes recover", lambda: not problems())
            await client.transfer()
            assert await mill.work(False) == 3

    run(scenario())


@pytest.mark.ci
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
