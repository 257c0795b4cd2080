"""What watching costs, held down by counts: nothing where nobody pulls, one wake-up for each commit where somebody waits."""

import asyncio
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Final

import pytest

from support.counts import Profiler
from support.source import SOURCE, source_path
from tests.machinery.simulated.clients import client_elsewhere
from totora.raft.client.commit_polls import POLL_NS
from totora.raft.wire import codec
from totora.raft.wire.client import AwaitCommit, CommitReached
from totora.sim.world import Host, World

pytestmark = [pytest.mark.slow, pytest.mark.required]


COMMITS: Final = 50
WATCHERS: Final = 8
IDLE_S: Final = 60


async def calls_of(host: Host) -> Counter[str]:
    """Of functions, by name, while one entry after the other is committed."""
    profiler = Profiler()
    sys.setprofile(profiler)
    try:
        for number in range(COMMITS):
            await host.running.propose(f"{number}")
    finally:
        sys.setprofile(None)
    calls = Counter[str]()
    for name, times in profiler.calls.items():
        if " -> " not in name:
            calls[name.split(":")[0] + " " + name.split()[-1]] += times
    return calls


def play[R](scenario: Callable[[World], Awaitable[R]]) -> R:
    return World(1, size=1).run(scenario)


def of_watching(calls: Counter[str]) -> int:
    files = source_path("raft/api/watching.py"), source_path("raft/api/commits.py")
    return sum(times for name, times in calls.items() if SOURCE / name.split()[0] in files)


def test_unconsumed_watch_costs_nothing() -> None:
    """Between two steps there is nobody to wake, and nothing is read ahead."""

    async def scenario(world: World) -> None:
        await world.start_all()
        host = await world.elected()
        first = await host.running.propose("first")
        watching = [host.running.watch(1) for _ in range(WATCHERS)]
        assert [await anext(each) for each in watching] == [first] * WATCHERS
        assert of_watching(await calls_of(host)) == 0
        assert (await anext(watching[0])).index == first.index + 1
        await world.stop_all()

    play(scenario)


def test_watcher_wakes_once_per_commit() -> None:
    """And reads one page then. Nobody looks whether there is more: no timer runs for it."""

    async def scenario(world: World) -> None:
        await world.start_all()
        host = await world.elected()

        async def follow() -> None:
            async for _ in host.running.watch():
                pass

        watching = [asyncio.ensure_future(follow()) for _ in range(WATCHERS)]
        await world.sleep(1)
        calls = await calls_of(host)
        assert calls["raft/api/commits.py Watchers.committed"] == COMMITS
        assert calls["raft/api/commits.py Watchers._forget"] == 0
        for what in ("raft/api/commits.py Watchers.wait", "raft/node/reading.py LogReader.page"):
            assert WATCHERS * (COMMITS - 1) <= calls[what] <= WATCHERS * COMMITS
        assert 0 < of_watching(calls) <= 14 * WATCHERS * COMMITS
        for each in watching:
            each.cancel()
        await world.stop_all()

    play(scenario)


def test_watching_client_has_one_request_in_flight() -> None:
    """However many watch in it; and its node is not asked for signs of life beside it."""
    sent = Counter[str]()
    encode = codec.encode

    def counted(message: codec.WireMessage) -> list[bytes]:
        sent[type(message).__name__] += 1
        return encode(message)

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected()
        async with client_elsewhere(world) as client:
            watching = [asyncio.ensure_future(anext(client.watch())) for _ in range(WATCHERS)]
            await world.sleep(1)
            codec.encode = counted
            try:
                await world.sleep(IDLE_S)
            finally:
                codec.encode = encode
            for each in watching:
                each.cancel()
        await world.stop_all()

    play(scenario)
    polls = IDLE_S * 1_000_000_000 // POLL_NS
    assert set(sent) == {AwaitCommit.__name__, CommitReached.__name__}
    assert all(polls - 3 <= count <= polls for count in sent.values())
