"""What several tests of queues and timers look at."""

from typing import Any

from tests.machinery import probe
from totora.objects import Queue
from totora.sim import Cluster
from totora.version_numbers import library_of


async def listed(jobs: Queue[Any]) -> list[tuple[int, int, str]]:
    return [(letter.id, letter.deliveries, letter.reason) async for letter in jobs.dead_letters]


def required(cluster: Cluster) -> set[int]:
    """Return the versions of the rules that the logs of the nodes need."""
    nodes = [host.running for host in cluster.world.hosts.values()]
    return {library_of(probe.raft(node).log.summary.settled_version) for node in nodes}
