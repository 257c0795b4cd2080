"""The simulator lets a class pass for one of the same name only if they belong to different releases."""

from dataclasses import make_dataclass

import pytest

from support.ports import free_addresses
from totora import InvalidRequest, Node
from totora.machines import Objects
from totora.objects import Dict
from totora.sim import Cluster

REFUSAL = r"refunds\.Created arrives as orders\.Created"


def created(module):
    kind = make_dataclass("Created", [("cents", int)], frozen=True)
    kind.__module__ = module
    return kind


def machine_for(kind):
    class Total:
        def __init__(self):
            self.cents = 0

        def apply(self, command: kind) -> int:
            self.cents += command.cents
            return self.cents

        def query(self, query: kind) -> int:
            return self.cents + query.cents

    return Total()


def test_class_of_no_release_is_refused_as_at_a_real_node():
    order, refund = created("orders"), created("refunds")
    with Cluster(1, entry_type=order) as cluster, pytest.raises(InvalidRequest, match=REFUSAL):
        cluster.start().propose(refund(5))
    with Cluster(1, machine=lambda: Dict(order)) as cluster, pytest.raises(InvalidRequest, match=REFUSAL):
        cluster.start().attach(Dict(order)).put.wait("a", refund(5))


def test_two_classes_of_one_release_are_kept_apart():
    order, refund = created("orders"), created("refunds")
    with Cluster(1, entry_type=tuple[order, refund]) as cluster, pytest.raises(InvalidRequest, match=REFUSAL):
        cluster.start().propose((refund(1), refund(2)))


def test_classes_of_two_attached_objects_are_kept_apart():
    order, refund = created("orders"), created("refunds")
    with Cluster(1, machine=lambda: Objects([Dict(order, "orders"), Dict(refund, "refunds")])) as cluster:
        orders = cluster.start().attach(Dict(order, "orders"))
        cluster.attach(Dict(refund, "refunds")).put.wait("a", refund(5))
        with pytest.raises(InvalidRequest, match=REFUSAL):
            orders.put.wait("a", refund(5))


def test_caller_may_use_the_classes_of_an_earlier_release():
    old = kind = created("first")
    with Cluster(1, machine=lambda: machine_for(kind)) as cluster:
        cluster.start().apply(old(1))
        kind = created("second")
        cluster.restart()
        assert cluster.apply(old(2)) == 3
        assert cluster.query(old(4)) == 7


def test_attached_object_may_have_a_release_that_no_node_has_run():
    old, new = created("first"), created("second")
    with Cluster(1, machine=lambda: Dict(old)) as cluster:
        orders = cluster.start().attach(Dict(new))
        orders.put.wait("a", new(5))
        assert orders.get.wait("a").cents == 5


def test_real_node_refuses_beside_an_open_cluster():
    order, refund = created("orders"), created("refunds")
    with Cluster(1, entry_type=refund) as cluster:
        cluster.start()
        node = Node(1, free_addresses(1), entry_type=order, data_dir=":memory:")
        with node, pytest.raises(InvalidRequest, match=REFUSAL):
            node.wait(node.propose, refund(5))
