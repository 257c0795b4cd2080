"""A program of the user can take over the data of `totora serve`."""

import pytest

from support.ports import free_addresses
from totora import ConfigurationError, Node, Removed
from totora.cli.etcd.served_objects import served_objects
from totora.etcd import Etcd
from totora.objects import Batteries


def node_of(objects, directory):
    return Node(1, free_addresses(1), objects=objects, data_dir=directory)


@pytest.fixture
def served(tmp_path):
    batteries, _ = objects = served_objects(store := Etcd())
    with node_of(objects, tmp_path) as node:
        batteries.kv.put.wait("a", "kv")
        node.wait(store.put, b"a", b"etcd")
        node.wait(node.snapshot)
    return tmp_path


@pytest.mark.slow
def test_store_of_etcd_is_kept(served):
    for _ in range(2):
        with node_of([batteries := Batteries(), store := Etcd()], served) as node:
            assert batteries.kv.get.wait("a") == "kv"
            assert node.wait(store.get, b"a").value == b"etcd"


@pytest.mark.slow
def test_store_of_etcd_is_removed_as_the_error_advises(served):
    with pytest.raises(ConfigurationError, match=r"'etcd' is missing.*Removed\(2, "):
        node_of([Batteries()], served).__enter__()
    for _ in range(2):
        with node_of([batteries := Batteries(), Removed(2, Etcd())], served):
            assert batteries.kv.get.wait("a") == "kv"
