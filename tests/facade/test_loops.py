"""Tests the use of nodes with several event loops and tasks, and what happens when a loop is closed or a node stops."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, run
from tests.classes.upgrades.till import Till
from tests.machinery import probe
from totora import Client, ConfigurationError, Node, NodeStopped, Settings
from totora.objects import Counter
from totora.raft.api import portal


@pytest.mark.slow
def test_request_on_another_event_loop_is_an_error_immediately() -> None:
    """Otherwise, the future would never be resolved."""
    nodes = free_addresses(1)
    counter, remote = Counter(), Counter()

    async def ask(node: Node[Any], client: Client[Any]) -> None:
        requests: list[Callable[[], Awaitable[object]]] = [
            partial(node.index_range, 1, 1),
            node.read_index,
            client.read_index,
        ]
        for request in requests:
            with pytest.raises(ConfigurationError, match="runs on another event loop"):
                async with asyncio.timeout(HANG_S):
                    await request()
        assert await counter.get() == await remote.get() == 2, "objects pass their calls on"

    with (
        Node(1, nodes, objects=[counter], data_dir=":memory:") as node,
        Client(nodes, objects=[remote]) as client,
    ):
        assert counter.add.wait(2) == 2
        run(ask(node, client))
        assert remote.add.wait(1) == 3


def test_trim_is_refused_in_a_thread_without_an_event_loop() -> None:
    """Otherwise, two threads would run the core at once."""
    settings = Settings(snapshot_bytes=1, keep_until_trimmed=True)
    with Node(1, free_addresses(1), entry_type=str, settings=settings, data_dir=":memory:") as node:
        with pytest.raises(ConfigurationError, match=r"no event loop runs in this thread: .*wait\("):
            node.trim(1)
        node.wait(node.trim, 1)


def test_manually_started_node_accepts_thread_calls() -> None:
    async def scenario() -> None:
        node = Node(1, free_addresses(1), entry_type=str, data_dir=":memory:")
        await node.start()
        entry = await asyncio.to_thread(node.wait, node.propose, "from a thread")
        assert entry.value == "from a thread"
        await node.stop()

    run(scenario())


def test_stopped_event_loop_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """This happens if a pytest-asyncio fixture and its test use different loops.

    Without the error, the call would never return.
    """
    monkeypatch.setattr(portal, "LOOP_START_S", 0.01)
    with asyncio.Runner() as of_fixture:
        node = Node(1, free_addresses(1), entry_type=str, data_dir=":memory:")
        of_fixture.run(node.start())

        async def propose() -> None:
            await node.propose("entry")

        for ask in partial(run, propose()), lambda: node.wait(node.propose, "entry"):
            with pytest.raises(ConfigurationError, match="another event loop, which is not running"):
                ask()
        of_fixture.run(propose())
        of_fixture.run(node.stop())


@pytest.mark.slow
def test_opening_a_client_twice_leaves_it_open() -> None:
    nodes, counter = free_addresses(1), Counter()
    with Node(1, nodes, objects=[Counter()], data_dir=":memory:"), Client(nodes, objects=[counter]) as client:
        with pytest.raises(ConfigurationError, match="starts once"), client:
            pass
        assert counter.add.wait(1) == 1


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("is_stopped", [False, True])
def test_closed_loop_leaves_the_directory_and_the_port_free(is_stopped: bool, tmp_path: Path) -> None:
    """This happens if a test fails before it stops its node."""
    nodes = free_addresses(1)

    def new() -> Node[str]:
        return Node(1, nodes, entry_type=str, data_dir=tmp_path / "data")

    abandoned = new()

    async def fail() -> None:
        await abandoned.start()
        await abandoned.propose("kept")

    async def proceed() -> list[str]:
        if is_stopped:
            await abandoned.stop()
        async with new() as node:
            return [entry.value async for entry in node.entries()]

    asyncio.run(fail())
    assert run(proceed()) == ["kept"]


def test_requests_work_in_task_group() -> None:
    """A task group accepts only coroutines, not futures."""

    async def scenario() -> None:
        counter = Counter()
        async with Node(1, free_addresses(1), objects=[counter], data_dir=":memory:") as node:
            async with asyncio.TaskGroup() as tasks:
                added = [tasks.create_task(counter.add.run(1)) for _ in range(3)]
                read = tasks.create_task(node.run(node.read_index))
            assert sorted(task.result() for task in added) == [1, 2, 3]
            assert read.result() > 0

    run(scenario())


def test_call_has_the_signature_of_its_method() -> None:
    assert str(inspect.signature(Till().put)) == "(cents: 'int') -> 'int'"
    assert Till().put.__name__ == "put"
    put: Any = Till().put
    assert put.__qualname__ == "Till.put"
    assert not hasattr(put, "name")


class Disk(RuntimeError):
    """The error that stops the node."""


@pytest.mark.parametrize("cancel_on_stop", [False, True])
def test_stop_optionally_cancels_body(cancel_on_stop: bool) -> None:
    async def scenario() -> str:
        try:
            async with Node(
                1, free_addresses(1), entry_type=str, cancel_on_stop=cancel_on_stop, data_dir=":memory:"
            ) as node:
                probe.runtime(node).fail(Disk("broken"))
                assert isinstance(await node.stopped(), Disk)
                await asyncio.sleep(0)
                return "went on"
        except NodeStopped as stopped:
            return f"cancelled because it is {stopped.cause}"

    assert run(scenario()) == ("cancelled because it is broken" if cancel_on_stop else "went on")


def test_cancellation_during_stop_propagates() -> None:
    async def serve() -> None:
        async with Node(
            1, free_addresses(1), entry_type=str, cancel_on_stop=True, data_dir=":memory:"
        ) as node:
            probe.runtime(node).fail(Disk("broken"))
            await node.stopped()
            task = asyncio.current_task()
            assert task is not None
            task.cancel()
            await asyncio.sleep(HANG_S)

    async def scenario() -> None:
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(serve())

    run(scenario())
