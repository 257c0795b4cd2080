"""Tests of the duration of calls through a follower: one more round trip than at the leader, and no heartbeat interval."""

from collections.abc import Awaitable, Callable, Iterator
from itertools import combinations
from typing import Any

import pytest

from totora import Leased
from totora.objects import Dict, Locks
from totora.sim import Cluster

pytestmark = pytest.mark.slow

DELAY_S = 0.005
ROUND_TRIP_S = 2 * DELAY_S
SLACK_S = 0.003
"""The time for disks and turns of the event loop. The heartbeat interval is 0.1 s."""

type Call = Callable[[Any], Awaitable[object]]


class Calls:
    """Calls to three nodes whose links have a constant delay."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.leader = cluster.leader()
        self.follower = min(cluster.others(self.leader))
        cluster.advance(1)

    def seconds(self, call: Call, at: int) -> float:
        """Return the duration of one call.

        The cluster was idle before, so every node knows the commit index.
        """
        self.cluster.advance(0.35)
        began = self.cluster.now
        self.cluster.call(call, at=at)
        return self.cluster.now - began

    def seconds_until(self, waiting: Call, ended_by: Call) -> float:
        """Return the time that a call at the follower still waits after the leader received the call that ends the wait."""
        waiter = self.cluster.spawn(waiting, at=self.follower)
        self.cluster.advance(0.35)
        began = self.cluster.now
        self.cluster.spawn(ended_by, at=self.leader)
        waiter.result()
        return self.cluster.now - began


def slow_links(cluster: Cluster) -> Cluster:
    for one, other in combinations(cluster.ids, 2):
        cluster.distance(one, other, DELAY_S)
    return cluster


@pytest.fixture
def prices() -> Dict[int]:
    return Dict(int)


@pytest.fixture
def calls(prices: Dict[int]) -> Iterator[Calls]:
    with slow_links(Cluster(3, seed=1, machine=lambda: Dict(int))) as cluster:
        cluster.start()
        cluster.attach(prices.machine)
        yield Calls(cluster)


def test_command_takes_one_extra_round_trip(calls: Calls, prices: Dict[int]) -> None:
    at_leader = calls.seconds(lambda _: prices.put("pear", 1), calls.leader)
    for _ in range(3):
        at_follower = calls.seconds(lambda _: prices.put("pear", 1), calls.follower)
        assert at_follower <= at_leader + ROUND_TRIP_S + SLACK_S


def test_read_after_a_command_takes_one_extra_round_trip(calls: Calls, prices: Dict[int]) -> None:
    async def put_and_get(_: object) -> None:
        await prices.put("pear", 1)
        await prices.get("pear")

    at_leader = calls.seconds(put_and_get, calls.leader)
    assert calls.seconds(put_and_get, calls.follower) <= at_leader + 2 * ROUND_TRIP_S + SLACK_S


def test_read_by_a_lease_does_not_wait_for_a_heartbeat(calls: Calls, prices: Dict[int]) -> None:
    """The leader answers immediately with an index that the follower does not know to be committed yet."""
    calls.cluster.call(lambda node: node.members.lease(0.8))
    calls.cluster.advance(1)
    calls.cluster.call(lambda _: prices.put("pear", 1), at=calls.leader)
    began = calls.cluster.now
    calls.cluster.call(lambda _: prices.machine.get.using(read=Leased())("pear"), at=calls.follower)
    assert calls.cluster.now - began <= ROUND_TRIP_S + SLACK_S


def test_watch_of_the_log_sees_an_entry_after_one_extra_round_trip(calls: Calls, prices: Dict[int]) -> None:
    async def next_entry(node: Any) -> None:
        await anext(node.watch())

    waited_s = calls.seconds_until(next_entry, lambda _: prices.put("pear", 1))
    assert waited_s <= 2 * ROUND_TRIP_S + SLACK_S


def test_dict_watch_takes_one_extra_round_trip(calls: Calls, prices: Dict[int]) -> None:
    async def next_change(_: object) -> None:
        await anext(prices.watch())

    waited_s = calls.seconds_until(next_change, lambda _: prices.put("pear", 1))
    assert waited_s <= 2 * ROUND_TRIP_S + SLACK_S


def test_lock_handover_needs_no_heartbeat() -> None:
    with slow_links(Cluster(3, seed=1, machine=Locks)) as cluster:
        calls = Calls(cluster.start())
        held = cluster.call(lambda _: cluster.attach(Locks()).lock("x").acquire(), at=calls.leader)
        lock = cluster.attach(Locks()).lock("x")
        waited_s = calls.seconds_until(lambda _: lock.acquire(), lambda _: held.release())
        assert waited_s <= 3 * ROUND_TRIP_S + SLACK_S
