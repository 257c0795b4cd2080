"""Tests that replace members of a cluster of real processes while processes are killed with `kill -9`.

No acknowledged entry is lost or duplicated.
"""

import asyncio
import random
import signal
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.raft.processes.appends import Appends
from tests.raft.processes.cluster import Cluster
from totora import Client

pytestmark = pytest.mark.slow


def test_members_are_replaced_while_others_are_killed(tmp_path: Path) -> None:
    """The test replaces the three members one by one with new processes.

    Meanwhile it kills and restarts a member, which may be the leader.

    At the end it reads the members' logs from disk.
    """
    replaced = 6
    rng = random.SystemRandom()

    async def scenario() -> None:
        addresses = free_addresses(3 + replaced)

        founders = {id: addresses[id] for id in (1, 2, 3)}
        members = [1, 2, 3]
        appends = Appends(rng)

        async def kill_one() -> None:
            await asyncio.sleep(rng.random() * 0.1)
            victim = rng.choice(members)
            cluster.kill(victim)
            await cluster.start_node(victim, nodes={victim: addresses[victim]}, join=True)

        with Cluster(tmp_path) as cluster:
            for id in founders:
                await cluster.start_node(id, nodes=founders)
            await eventually(
                "all are members", lambda: all(cluster.status(id).commit_index for id in founders)
            )
            async with Client(addresses, entry_type=str) as client, asyncio.TaskGroup() as tasks:
                tasks.create_task(appends.run(client))
                for new in range(4, 4 + replaced):
                    await appends.more(rng.randint(1, 500))
                    old = rng.choice(members)
                    await cluster.start_node(new, nodes={new: addresses[new]}, join=True)
                    killing = asyncio.ensure_future(kill_one())
                    after = await client.members.replace(old, new, addresses[new], timeout_s=HANG_S)
                    await killing
                    members.remove(old)
                    members.append(new)
                    assert sorted(member.id for member in after.members) == sorted(members)
                    cluster.kill(old, signal.SIGTERM)
                appends.end()
            await appends.verify(cluster)

    run(scenario(), hang_s=500.0)
