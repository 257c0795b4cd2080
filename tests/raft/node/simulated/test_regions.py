"""Tests of clusters with long distances between the nodes: the time without a leader."""

import statistics
from itertools import combinations
from typing import Final

import pytest

from tests.machinery.sizes import sized
from totora import NodeId
from totora.sim import Cluster

MEDIAN_S: Final = 2.0
WORST_S: Final = 5.0

VIRGINIA, IRELAND, SINGAPORE = 1, 2, 3
DISTANCES_S: Final = {(VIRGINIA, IRELAND): 0.035, (IRELAND, SINGAPORE): 0.088, (VIRGINIA, SINGAPORE): 0.110}


def even(size: int, delay_s: float) -> dict[tuple[NodeId, NodeId], float]:
    return dict.fromkeys(combinations(range(1, size + 1), 2), delay_s)


def outage_s(distances_s: dict[tuple[NodeId, NodeId], float], seed: int) -> float:
    """Return the time from `kill -9` of the leader until another node has appended an entry."""
    size = max(id for pair in distances_s for id in pair)
    with Cluster(size, seed=seed) as cluster:
        for (one, other), delay_s in distances_s.items():
            cluster.distance(one, other, delay_s)
        leader = cluster.start().leader()
        cluster.advance(3).kill(leader)
        began = cluster.now
        cluster.propose("x", at=min(cluster.running), within=60)
        return cluster.now - began


@pytest.mark.slow
@pytest.mark.parametrize(
    "distances_s",
    [even(3, 0.075), even(5, 0.075), DISTANCES_S],
    ids=["three nodes 75 ms apart", "five nodes 75 ms apart", "three continents"],
)
def test_failover_with_high_latency(
    distances_s: dict[tuple[NodeId, NodeId], float],
) -> None:
    outages_s = [outage_s(distances_s, seed) for seed in range(sized(small=4, large=40))]
    assert statistics.median(outages_s) <= MEDIAN_S
    assert max(outages_s) <= WORST_S


def test_first_election_with_high_latency() -> None:
    with Cluster(3) as cluster:
        for (one, other), delay_s in even(3, 0.075).items():
            cluster.distance(one, other, delay_s)
        cluster.start()
        began = cluster.now
        cluster.leader()
        assert cluster.now - began <= MEDIAN_S
