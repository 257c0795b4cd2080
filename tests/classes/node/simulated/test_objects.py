"""Tests of replicated objects in the simulator: calls as in a service, comparison of the replicas, and
detection of set orders.
"""

from __future__ import annotations

import pytest

from totora import Replicated, command, query
from totora.sim import Cluster, NondeterminismError

pytestmark = pytest.mark.slow


class SoldOut(Exception):
    pass


class Inventory(Replicated):
    stock: dict[str, int]
    seen: set[str]

    @command
    def add(self, sku: str, count: int = 1) -> int:
        self.seen.add(sku)
        self.stock[sku] = self.stock.get(sku, 0) + count
        return self.stock[sku]

    @command
    def take(self, sku: str) -> int:
        if not self.stock.get(sku):
            raise SoldOut(sku)
        return self.add.direct(sku, -1)

    @command
    def first(self) -> str:
        return next(iter(self.seen))

    @query
    def left(self, sku: str) -> int:
        return self.stock.get(sku, 0)


def test_calls_survive_leader_change() -> None:
    with Cluster(3, seed=1, machine=Inventory) as cluster:
        inventory = cluster.start().attach(Inventory())
        assert inventory.add.wait("pear", 2) == 2
        cluster.kill(cluster.leader())
        assert inventory.take.wait("pear") == 1
        assert cluster.call(lambda _: inventory.take("pear")) == 0
        with pytest.raises(SoldOut, match="pear"):
            inventory.take.wait("pear")
        assert inventory.left.wait("pear") == 0
        cluster.settle()
        assert {cluster.machine(id).objects["Inventory"].stock["pear"] for id in cluster.ids} == {0}


def test_set_order_dependency_is_detected() -> None:
    with Cluster(1, machine=Inventory) as cluster:
        inventory = cluster.start().attach(Inventory())
        inventory.add.wait("pear")
        inventory.add.wait("plum")
        with pytest.raises(NondeterminismError, match=r"test_objects\.py:\d+: .* goes through a set of str"):
            inventory.first.wait()
