"""Tests locks of real nodes and clients: they pass from one process to another, and are released when a process stops."""

import asyncio
import gc
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any

import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery.logs import events
from tests.machinery.nodes import QUICK
from totora import Client, LeaseLost, Node
from totora.objects import Dict, Locks, Queue


@pytest.mark.slow
def test_lock_passes_from_node_to_client() -> None:
    async def scenario() -> None:
        addresses = free_addresses(1)
        ours, theirs = Locks(), Locks()
        async with (
            Node(1, addresses, objects=[ours], settings=QUICK, data_dir=":memory:"),
            Client(addresses, objects=[theirs], settings=QUICK),
        ):
            held = await ours.lock("x").acquire()
            waiting = asyncio.create_task(theirs.lock("x").acquire())
            rooms = ours.machine.rooms
            await eventually("it waits", lambda: rooms["x"].waiting)
            assert await theirs.lock("x").try_acquire() is None
            await held.release()
            after = await waiting
            assert after.token > held.token
            await after.release()
            assert not rooms

    run(scenario())


def test_stop_releases_locks() -> None:
    """The task that holds a lock is cancelled, and no task remains."""

    async def scenario() -> None:
        locks = Locks()
        node = Node(1, free_addresses(1), objects=[locks], settings=QUICK, data_dir=":memory:")
        await node.start()
        entered = asyncio.Event()

        async def work() -> None:
            async with locks.lock("x", ttl_s=3):
                entered.set()
                await asyncio.Event().wait()

        working = asyncio.create_task(work())
        await entered.wait()
        await node.stop()
        with pytest.raises(LeaseLost):
            await working
        await eventually("all is over", lambda: asyncio.all_tasks() == {asyncio.current_task()})

    run(scenario())


@pytest.mark.slow
def test_exit_with_held_lock_gives_no_warning(caplog) -> None:
    """The event loop ends while the lock is held, and there is no warning."""
    locks = Locks()
    with Node(1, free_addresses(1), objects=[locks], settings=QUICK, data_dir=":memory:") as node:
        assert node.wait(locks.lock("x").acquire).is_held
    gc.collect()
    assert events(caplog) == ["volatile"]


def test_lock_can_be_released_by_another_task() -> None:
    """A fixture's teardown and an application's exit stack can run in another task."""

    async def scenario() -> None:
        locks = Locks()
        async with Node(1, free_addresses(1), objects=[locks], settings=QUICK, data_dir=":memory:"):
            room, stack = locks.semaphore("reports", 2), AsyncExitStack()
            await asyncio.create_task(stack.enter_async_context(room))
            async with room as ours:
                await asyncio.create_task(stack.aclose())
                assert [holder.token for holder in await room.holders()] == [ours.token]
                assert ours.is_held
            assert not await room.holders()
            assert not locks.machine.names

            entered = AsyncExitStack()
            await asyncio.create_task(entered.enter_async_context(locks.lock("lost", ttl_s=30)))
            (lease,) = locks.machine.names
            await locks.machine.leases.end(lease)
            locks._keeper._held[lease].lose()
            with pytest.raises(LeaseLost):
                await entered.aclose()

    run(scenario())


async def expect_timeout(step: Callable[[], Awaitable[Any]]) -> None:
    """Check that the step does not finish within its timeout."""
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.05):
            await step()


@pytest.mark.slow
def test_step_that_times_out_does_not_end_an_iteration() -> None:
    async def scenario() -> None:
        flags, locks, jobs = Dict(str, "flags"), Locks(), Queue(str, "jobs")
        async with (
            Node(1, free_addresses(1), objects=[flags, locks, jobs], settings=QUICK, data_dir=":memory:"),
            Node(
                1, free_addresses(1), entry_type=str, settings=QUICK, data_dir=":memory:"
            ) as log,  # It gets no renewals.
        ):
            election = locks.election("office")

            async def elected() -> None:
                assert await election.try_acquire()

            cases: list[tuple[AsyncIterator[Any], Callable[[], Awaitable[Any]]]] = [
                (flags.watch(revision=0), lambda: flags.put("a", "1")),
                (election.observe(), elected),
                (aiter(jobs), lambda: jobs.put("mail")),
                (log.watch(from_index=1), lambda: log.propose("entry")),
            ]
            assert await anext(cases[1][0]) is None
            for steps, change in cases:
                await expect_timeout(steps.__anext__)
                await change()
                assert await asyncio.wait_for(anext(steps), 10)

            await flags.put("b", "2")
            items = flags.items()
            reading = asyncio.ensure_future(anext(items))
            await asyncio.sleep(0)
            reading.cancel()
            with pytest.raises(asyncio.CancelledError):
                await reading
            assert [key async for key, _ in items] == ["a", "b"]

    run(scenario())
