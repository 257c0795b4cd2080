"""Tests that repeatedly kill any of three processes with `kill -9`. No acknowledged entry is lost or duplicated."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.levels import by_level
from tests.logs import read_log
from tests.processes.appends import Appends
from totora import Client
from totora.cli.demo.cluster import LocalCluster
from totora.cli.demo.verify import compare


@pytest.mark.timeout(600)
def test_kill_9_at_any_moment_loses_and_doubles_nothing(tmp_path: Path) -> None:
    """A client appends to three processes.

    A random process is killed after a random number of acknowledgements, restarts and catches up.

    At the end the test reads the logs from disk.
    """
    kills = by_level(quick=2, ci=30)
    chance = random.SystemRandom()

    async def scenario() -> None:
        cluster = LocalCluster(free_addresses(3), tmp_path, segment_bytes=1 << 20)
        appends = Appends(chance)
        try:
            await cluster.start_all()
            async with Client(cluster.nodes, entry_type=str) as client, asyncio.TaskGroup() as tasks:
                tasks.create_task(appends.run(client))
                for _ in range(kills):
                    await appends.more(chance.randint(1, 500))
                    victim = chance.choice(sorted(cluster.nodes))
                    await cluster.processes[victim].kill()
                    await appends.more(chance.randint(1, 500))
                    await cluster.start(victim)
                    await cluster.caught_up(victim)
                appends.end()
            await cluster.agreed(3)
            assert await cluster.stop() == [], "every node stops cleanly"
        finally:
            await cluster.stop()
        logs = {id: read_log(cluster.data_dir(id)) for id in cluster.nodes}
        assert len(appends.acknowledged) == len(appends.lines), "every append was answered"
        assert [str(finding) for finding in compare(logs, appends.lines, appends.acknowledged)] == []

    run(scenario(), hang_s=500.0)
