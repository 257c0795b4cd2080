"""Tests that repeatedly kill any of three processes with `kill -9`. No acknowledged entry is lost or duplicated."""

import asyncio
import random
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.machinery.sizes import sized
from tests.raft.processes.appends import Appends
from tests.raft.processes.cluster import Cluster
from totora import Client

pytestmark = pytest.mark.slow


def test_sigkill_loses_and_duplicates_nothing(tmp_path: Path) -> None:
    """A client appends to three processes.

    A random process is killed after a random number of acknowledgements, restarts and catches up.

    At the end the test reads the logs from disk.
    """
    kills = sized(small=2, large=10)
    rng = random.SystemRandom()

    async def scenario() -> None:
        addresses = free_addresses(3)
        appends = Appends(rng)
        with Cluster(tmp_path) as cluster:
            await asyncio.gather(*(cluster.start_node(id, addresses) for id in addresses))
            async with Client(addresses, entry_type=str) as client, asyncio.TaskGroup() as tasks:
                tasks.create_task(appends.run(client))
                for _ in range(kills):
                    await appends.more(rng.randint(1, 500))
                    victim = rng.choice(sorted(addresses))
                    cluster.kill(victim)
                    await appends.more(rng.randint(1, 500))
                    await cluster.start_node(victim, addresses)
                    await cluster.caught_up(victim)
                appends.end()
            await appends.verify(cluster)

    run(scenario(), hang_s=500.0)
