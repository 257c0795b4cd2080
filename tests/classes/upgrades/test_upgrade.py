"""Tests that upgrade the program of a service node by node, with real processes under load. Its clients get no error."""

from __future__ import annotations

import asyncio
import os
import sys
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, run
from tests.classes.upgrades.till import NewTill, Till
from tests.machinery.programs import Program
from totora import Client, Settings, VersionTooNew

pytestmark = pytest.mark.release

CALLERS = 8


def test_rolling_upgrade_is_transparent(tmp_path: Path) -> None:
    """New commands are refused until the last node runs the new program. Changed commands take effect at one index of the log."""
    addresses = free_addresses(3)
    ports = [str(port) for _, port in addresses.values()]
    processes: dict[int, Program] = {}
    started = ExitStack()
    results: list[int] = []
    grew, ending = asyncio.Event(), asyncio.Event()

    async def start(id: int, version: int) -> None:
        words = ["-m", "tests.classes.upgrades.till", str(version), str(id), str(tmp_path), *ports]
        processes[id] = process = started.enter_context(Program(words, os.environ, stderr=sys.__stderr__))
        started.callback(process.kill)
        assert process.stdout is not None
        assert await asyncio.to_thread(process.stdout.readline) == b"runs\n"

    async def stop(id: int) -> None:
        await asyncio.to_thread(processes[id].communicate)
        assert processes.pop(id).returncode == 0

    async def load(till: Till) -> None:
        """Send requests continuously. Any error fails the test."""
        while not ending.is_set():
            results.append(await till.put(1))
            grew.set()

    async def more(count: int) -> None:
        goal = len(results) + count
        while len(results) < goal:
            grew.clear()
            await grew.wait()

    async def taken(till: NewTill) -> int:
        """Call the new command until it succeeds. It is refused until all links to the last node are up."""
        while True:
            try:
                return await till.take(0)
            except VersionTooNew:
                await asyncio.sleep(0.01)

    async def scenario() -> None:
        old, new = Till(), NewTill()
        with started:
            for id in addresses:
                await start(id, 1)
            async with (
                Client(addresses, objects=[old], settings=Settings(request_timeout_s=HANG_S)),
                Client(addresses, objects=[new], settings=Settings(request_timeout_s=HANG_S)),
                asyncio.TaskGroup() as tasks,
            ):
                for _ in range(CALLERS):
                    tasks.create_task(load(old))
                for id in addresses:
                    await more(200)
                    with pytest.raises(VersionTooNew, match="of version 2 of the state machine"):
                        await new.take(1)
                    await stop(id)
                    await start(id, 2)
                assert await asyncio.wait_for(taken(new), HANG_S) > 0
                await more(200)
                ending.set()
            for id in addresses:
                await stop(id)

    run(scenario())
    steps = [after - before for before, after in pairwise(sorted(results))]
    changed = steps.index(2)
    assert set(steps[:changed]) == {1}, "each put counts once, by the old rule"
    assert set(steps[changed:]) == {2}, "and from one place on by the new one"
