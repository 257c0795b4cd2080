"""Callers that are cancelled keep no lock and no job."""

import asyncio

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, eventually_in_thread, run
from totora import Client, Node
from totora.facade import cleanups
from totora.objects import Locks, Queue, acquiring

pytestmark = pytest.mark.slow

TTL_S = 3_600


@pytest.mark.parametrize("take", [lambda jobs: jobs.take(), lambda jobs: anext(aiter(jobs))])
def test_job_in_transit_is_given_back(take):
    jobs = Queue(str, ttl_s=TTL_S, deliveries_max=1)

    async def cancel():
        taking = asyncio.create_task(take(jobs))
        await asyncio.sleep(0)
        # Block this loop, so that the job cannot arrive.
        eventually_in_thread("the call has ended", lambda: not node._portal._pending)
        taking.cancel()
        await asyncio.wait([taking])

    with Node(1, free_addresses(1), objects=[jobs], data_dir=":memory:") as node:
        jobs.put.using(timeout_s=HANG_S).wait("job")
        run(cancel())
        assert jobs.take.wait(timeout_s=HANG_S).deliveries == 1


@pytest.mark.parametrize("end", ["with", "async with"])
def test_waiter_leaves_before_its_client_stops(monkeypatch, end):
    monkeypatch.setattr(acquiring, "UNDO_NS", round(HANG_S * 1e9))
    monkeypatch.setattr(cleanups, "CLEANUP_S", HANG_S)
    locks, remote, nodes = Locks(), Locks(), free_addresses(1)

    async def cancel():
        waiting = asyncio.create_task(remote.lock("x", ttl_s=TTL_S).acquire())
        await eventually("it waits", lambda: remote._keeper._held)
        waiting.cancel()
        return [waiting]

    async def connect_and_cancel():
        if end == "with":
            with Client(nodes, objects=[remote]):
                await asyncio.wait(await cancel())
        else:
            async with Client(nodes, objects=[remote]):
                await cancel()

    with Node(1, nodes, objects=[locks], data_dir=":memory:"):
        with locks.lock("x", ttl_s=TTL_S):
            run(connect_and_cancel())
        assert locks.lock("x").holders.wait() == []


@pytest.mark.parametrize("depth", [0, 3])
def test_cancelled_workers_release_before_their_client_stops(monkeypatch, depth):
    monkeypatch.setattr(cleanups, "CLEANUP_S", HANG_S)
    locks, remote, nodes = Locks(), Locks(), free_addresses(1)

    async def work(depth, entered):
        if depth:
            async with asyncio.TaskGroup() as group:
                group.create_task(work(depth - 1, entered))
        else:
            async with remote.lock("outer", ttl_s=TTL_S), remote.lock("inner", ttl_s=TTL_S):
                entered.set()
                await asyncio.Event().wait()

    async def scenario():
        async with Node(1, nodes, objects=[locks], data_dir=":memory:"):
            async with Client(nodes, objects=[remote]):
                worker = asyncio.create_task(work(depth, entered := asyncio.Event()))
                await entered.wait()
                worker.cancel()
            await asyncio.wait([worker])
            assert [name async for name, _ in locks.items(timeout_s=HANG_S)] == []

    run(scenario())
