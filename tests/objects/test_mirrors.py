"""`Dict.mirror` with real nodes and services."""

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread, run
from tests.facade.service.shop import Shop
from tests.machinery.backups import NOW_NS, copied, restored
from tests.machinery.nodes import QUICK
from totora import ConfigurationError, DecodeFailed, Node, Replicated, Service, Settings, command
from totora.objects import Dict

pytestmark = pytest.mark.slow


def test_each_test_cluster_has_its_own_keys():
    shop = Shop()
    for key in "ab":
        with shop.service.testing():
            shop.numbers.put.wait(f"s{key}", 1)
            assert shop.mirror == {key: 1}


def test_values_are_copies_and_outlast_the_node():
    lists = Dict(list[int])
    mirror = lists.mirror()
    with Node(1, free_addresses(1), objects=[lists], settings=QUICK, data_dir=":memory:"):
        lists.put.wait("a", [1])
        mirror["a"].append(2)
    age_s = mirror.age_s
    assert mirror["a"] == [1]
    eventually_in_thread("the age grows", lambda: mirror.age_s > age_s)


@pytest.mark.parametrize("encoded", [b"\xa1x", b"\xc0", b"\xc1", b"", b"\x91" * 5_000], ids=len)
def test_copy_does_not_leave_out_a_value_that_cannot_be_decoded(encoded):
    numbers = Dict(int)
    mirror = numbers.mirror("n/")
    with Node(1, free_addresses(1), objects=[numbers], settings=QUICK, data_dir=":memory:"):
        for key in "abc":
            numbers.put.wait(f"n/{key}", 1)
        numbers.machine.put.wait("n/b", encoded)
        for read in mirror.copy, mirror.items, mirror.values, lambda: mirror["b"]:
            with pytest.raises(DecodeFailed, match="n/b"):
                read()
        assert mirror["a"] == 1
        numbers.put.wait("n/b", 2)
        mirror.refresh.wait()
        assert mirror.copy() == {"a": 1, "b": 2, "c": 1}


def test_service_loads_the_keys_of_a_restored_cluster(tmp_path):
    nodes, numbers = free_addresses(1), Dict(int)
    service = Service(numbers, nodes=nodes, settings=Settings(request_timeout_s=HANG_S))
    mirror = numbers.mirror()
    try:
        with Node(1, nodes, objects=[Dict(int)], data_dir=tmp_path / "old", settings=QUICK):
            numbers.put.wait("saved", 1)
            run(copied(nodes, tmp_path))
            numbers.put.wait("lost", 2)
            assert mirror == {"saved": 1, "lost": 2}
        data = restored(tmp_path, 1, nodes[1], "new", NOW_NS)
        with Node(1, nodes, objects=[Dict(int)], data_dir=data, settings=QUICK):
            service.close()
            assert mirror == {"saved": 1}
    finally:
        service.close()


def test_command_cannot_read_a_mirror():
    numbers = Dict(int)
    mirror = numbers.mirror(initial={})

    class Reader(Replicated):
        @command
        def read(self) -> int:
            return len(mirror)

    reader = Reader()
    with (
        Service(reader, numbers, settings=Settings(request_timeout_s=HANG_S)).testing(),
        pytest.raises(ConfigurationError, match=r"Dictionary\.mirror is called within a command"),
    ):
        reader.read.wait()


def test_subclass_may_have_its_own_mirror():
    class Backed(Dict):
        def __init__(self):
            super().__init__(int)
            self.mirror = {}

    numbers = Backed()
    with Node(1, free_addresses(1), objects=[numbers], settings=QUICK, data_dir=":memory:"):
        numbers.mirror["a"] = numbers.put.wait("a", 5)
        assert Dict.mirror(numbers)["a"] == 5
