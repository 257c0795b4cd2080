"""Tests replicated objects at a node and at a client: coroutines and threads call them in the same way, and get their errors."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery.nodes import QUICK
from tests.machinery.timeouts import times_out
from totora import (
    Client,
    Compacted,
    ConfigurationError,
    DecodeFailed,
    InvalidRequest,
    Leased,
    Node,
    NotYet,
    Replicated,
    command,
    query,
)
from totora.objects import Change, Counter, Dict, Queue, Set, Versioned


class SoldOut(Exception):
    def __init__(self, sku: str) -> None:
        super().__init__(sku)
        self.sku = sku


class Inventory(Replicated):
    stock: dict[str, int]

    @command
    def add(self, sku: str, count: int = 1) -> int:
        self.stock[sku] = self.stock.get(sku, 0) + count
        return self.stock[sku]

    @command
    def take(self, sku: str) -> int:
        if not self.stock.get(sku):
            raise SoldOut(sku)
        return self.add.direct(sku, -1)

    @query
    def left(self, sku: str) -> int:
        if sku not in self.stock:
            raise KeyError(sku)
        return self.stock[sku]

    @query
    def at_least(self, sku: str, count: int) -> int:
        if self.stock.get(sku, 0) < count:
            raise NotYet(f"there are fewer than {count}")
        return self.stock[sku]


@pytest.mark.slow
def test_node_and_client_get_same_results_and_errors() -> None:
    """Errors of the user's own package are restored, even if there are also objects of totora."""

    async def scenario() -> None:
        nodes = free_addresses(1)
        here, there = Inventory(), Inventory()
        async with (
            Node(1, nodes, objects=[here, Counter()], settings=QUICK, data_dir=":memory:"),
            Client(nodes, objects=[Counter(), there], settings=QUICK),
        ):
            for inventory in (here, there):
                assert await inventory.add("pear") == 1
                assert await inventory.left("pear") == 1
                assert await inventory.left.using(read=Leased(), timeout_s=5)("pear") == 1
                waits = asyncio.ensure_future(inventory.at_least("pear", 2))
                assert await inventory.add.using(timeout_s=5)("pear") == 2
                assert await waits == 2
                assert [await inventory.take("pear"), await inventory.take("pear")] == [1, 0]
                for take in (inventory.take, inventory.take.using(timeout_s=5)):
                    with pytest.raises(SoldOut) as sold_out:
                        await take("pear")
                    assert sold_out.value.sku == "pear"
                with pytest.raises(KeyError, match="plum"):
                    await inventory.left("plum")
                await times_out(
                    lambda seconds, each=inventory: each.at_least.using(timeout_s=seconds)("pear", 9),
                    NotYet,
                    "fewer than 9",
                )
        assert here.stock == {"pear": 0}, "the node's object is its state"
        assert there.stock == {}, "the client's is not"

    run(scenario())


class Sloppy(Replicated):
    """An object whose methods return other types than annotated."""

    lines: list[str]

    @command
    def add(self, line: str) -> int:
        self.lines.append(line)
        return None  # type: ignore[return-value]

    @command
    def add_pair(self, line: str) -> list[str]:
        self.lines.append(line)
        return [(1, line)]  # type: ignore[list-item]

    @query
    def newest(self, before: int = 0) -> int:
        return self.lines[-1 - before]  # type: ignore[return-value]

    @query
    def pairs(self) -> list[str]:
        return [(1, "x")]  # type: ignore[list-item]


class Predicates(Replicated):
    lines: list[str]

    @command
    def add(self, line: str) -> None:
        self.lines.append(line)

    @query
    def matches(self, test: Callable[[str], bool]) -> int:
        return sum(map(test, self.lines))


@pytest.mark.slow
def test_nodes_and_clients_refuse_the_same_arguments() -> None:
    async def scenario() -> None:
        nodes = free_addresses(1)
        here, there = Inventory(), Inventory()
        async with (
            Node(1, nodes, objects=[here], settings=QUICK, data_dir=":memory:"),
            Client(nodes, objects=[there], settings=QUICK),
        ):
            wrong: Any = 5
            for inventory in (here, there):
                for call in (inventory.add, inventory.left, inventory.left.using(read=Leased())):
                    with pytest.raises(
                        InvalidRequest, match=r"^Inventory\.(add|left): `sku`: Expected `str`, got `int`"
                    ):
                        await call(wrong)
                with pytest.raises(
                    InvalidRequest, match=r"^Inventory\.at_least: `count`: Expected `int`, got `str`"
                ):
                    await inventory.at_least("pear", count="9")  # type: ignore[arg-type]

    run(scenario())


@pytest.mark.slow
def test_node_and_client_agree_on_wrong_annotation() -> None:
    """A command that was carried out must not look as if it had failed."""

    async def scenario() -> None:
        nodes = free_addresses(1)
        here, there = Sloppy(), Sloppy()
        async with (
            Node(1, nodes, objects=[here], settings=QUICK, data_dir=":memory:"),
            Client(nodes, objects=[there], settings=QUICK),
        ):
            for sloppy in (here, there):
                assert await sloppy.add("x") is None
                newest: Any = await sloppy.newest()
                assert newest == "x"
                with pytest.raises(
                    ConfigurationError, match=r"^Sloppy\.add_pair took effect, but .* not of type list\[str\]"
                ):
                    await sloppy.add_pair("y")
                with pytest.raises(
                    ConfigurationError, match=r"^Sloppy\.pairs returned a value .* not of type list\[str\]"
                ):
                    await sloppy.pairs()
        assert here.lines == ["x", "y"] * 2

    run(scenario())


@pytest.mark.slow
def test_node_takes_arguments_that_cannot_be_sent() -> None:
    """Only clients must encode the arguments of queries, so only they refuse this object."""
    with pytest.raises(ConfigurationError, match="not supported"):
        Client(free_addresses(1), objects=[Predicates()])

    async def scenario() -> None:
        predicates = Predicates()
        async with Node(1, free_addresses(1), objects=[predicates], settings=QUICK, data_dir=":memory:"):
            await predicates.add("pear")
            assert await predicates.matches(str.islower) == 1

    run(scenario())


@pytest.mark.slow
def test_blocking_calls_from_threads() -> None:
    nodes = free_addresses(1)
    here, there = Inventory(), Inventory()
    with (
        Node(1, nodes, objects=[here], settings=QUICK, data_dir=":memory:"),
        Client(nodes, objects=[there], settings=QUICK),
    ):
        assert here.add.wait("pear") == 1
        assert there.add.wait("pear", count=2) == 3
        assert there.left.using(timeout_s=5).wait("pear") == 3
        with pytest.raises(SoldOut):
            there.take.wait("plum")


def test_blocking_calls_with_user_event_loop() -> None:
    async def scenario() -> None:
        inventory = Inventory()
        async with Node(1, free_addresses(1), objects=[inventory], settings=QUICK, data_dir=":memory:"):
            added = await asyncio.gather(*(asyncio.to_thread(inventory.add.wait, "pear") for _ in range(5)))
            assert sorted(added) == [1, 2, 3, 4, 5]

    run(scenario())


def test_node_has_a_machine_or_objects() -> None:
    with pytest.raises(ConfigurationError, match="pass machine= or objects="):
        Node(1, free_addresses(1), machine=Inventory(), objects=[Inventory()], data_dir=":memory:")  # type: ignore[arg-type]


@pytest.mark.slow
def test_dictionary_of_typed_values() -> None:
    async def scenario() -> None:
        nodes = free_addresses(1)
        here, there = Dict(float), Dict(float)
        async with (
            Node(1, nodes, objects=[here], settings=QUICK, data_dir=":memory:"),
            Client(nodes, objects=[there], settings=QUICK),
        ):
            assert await here.put("fruit/pear", 0.5) == 1
            assert await there.put_if("fruit/pear", 0.75, revision=7) is None
            assert await there.put_if("fruit/pear", 0.75, revision=1) == 2
            assert await there.versioned("fruit/pear") == Versioned(0.75, 2)
            assert await here.swap("fruit/pear", 0.5, 1.0) is False
            assert await there.swap("fruit/apple", None, 1.0) is True
            assert await there.put("fish/carp", 9.0) == 4
            assert [item async for item in there.items("fruit/")] == [
                ("fruit/apple", 1.0),
                ("fruit/pear", 0.75),
            ]
            assert (await here.size(), await here.get("fish/cod")) == (3, None)
            assert await here.delete("fruit/pear", revision=1) is False
            assert await here.delete("fruit/pear") is True
            assert await here.swap("fruit/apple", 1.0, None) is True
            changes = []
            async for change in there.watch("fruit/", revision=1):
                changes.append(change)
                if change.revision == 6:
                    break
            assert changes == [
                Change(2, "fruit/pear", 0.75),
                Change(3, "fruit/apple", 1.0),
                Change(5, "fruit/pear", None),
                Change(6, "fruit/apple", None),
            ]

    run(scenario())


@pytest.mark.slow
def test_stale_watch_reports_oldest_revision() -> None:
    async def scenario() -> None:
        nodes = free_addresses(1)
        here, there = Dict(bytes), Dict(bytes)
        async with (
            Node(1, nodes, objects=[here], settings=QUICK, data_dir=":memory:"),
            Client(nodes, objects=[there], settings=QUICK),
        ):
            for _ in range(20):
                await here.put("large", bytes(250_000))
            for dictionary in (here, there):
                with pytest.raises(Compacted) as compacted:
                    await anext(dictionary.watch(revision=0))
                assert 1 < compacted.value.first_index <= 20

    run(scenario())


def test_value_expires() -> None:
    async def scenario() -> None:
        prices = Dict(int)
        async with Node(1, free_addresses(1), objects=[prices], settings=QUICK, data_dir=":memory:"):
            await prices.put("pear", 1, ttl_s=0.05)
            ends = [change async for change in _first(prices, 2)]
            assert ends == [Change(1, "pear", 1), Change(2, "pear", None)]
            assert await prices.get("pear") is None

    run(scenario())


async def _first(dictionary: Dict[int], count: int):  # type: ignore[no-untyped-def]
    async for change in dictionary.watch(revision=0):
        yield change
        if change.revision == count:
            return


def test_set_and_a_counter() -> None:
    async def scenario() -> None:
        colours, visits = Set(str), Counter("visits")
        async with Node(1, free_addresses(1), objects=[colours, visits], settings=QUICK, data_dir=":memory:"):
            assert [await colours.add("red"), await colours.add("blue"), await colours.add("red")] == [
                True,
                True,
                False,
            ]
            assert (await colours.all(), await colours.size()) == (["red", "blue"], 2)
            assert [await colours.remove("red"), await colours.remove("red")] == [True, False]
            assert [await colours.has("red"), await colours.has("blue")] == [False, True]
            assert [await visits.add(), await visits.add(-5), await visits.get()] == [1, -4, -4]

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Dict, Set, Queue])
def test_values_of_another_type_are_refused_before_they_are_mixed(kind: Any) -> None:
    """The error contains the name of the object and both types. Another client of the same cluster continues."""

    async def scenario() -> None:
        nodes = free_addresses(1)
        texts, same, numbers = kind(str, "prices"), kind(str, "prices"), kind(int, "prices")
        async with (
            Node(1, nodes, objects=[texts], settings=QUICK, data_dir=":memory:"),
            Client(nodes, objects=[same], settings=QUICK),
            Client(nodes, objects=[numbers], settings=QUICK),
        ):
            put = "add" if kind is Set else "put"
            value = ("pear",) if kind is Dict else ()
            with pytest.raises(ConfigurationError, match="has values of type str in 'prices', not int"):
                await getattr(numbers, put)(*value, 7)
            assert await getattr(same, put)(*value, "7")

    run(scenario())


@pytest.mark.slow
def test_peer_with_other_value_type_is_refused() -> None:
    async def scenario() -> None:
        nodes = free_addresses(2)
        async with (
            Node(1, nodes, objects=[Dict(str, "prices")], settings=QUICK, data_dir=":memory:") as node,
            Node(2, nodes, objects=[Dict(float, "prices")], settings=QUICK, data_dir=":memory:"),
        ):
            await eventually("it is refused", lambda: "'prices'" in str(node.status().peers))

    run(scenario())


@pytest.mark.slow
def test_undecodable_value_is_reported() -> None:
    async def scenario() -> None:
        nodes = free_addresses(1)
        numbers, texts = Dict(float, "prices"), Dict(int, "prices")
        async with (
            Node(1, nodes, objects=[numbers], settings=QUICK, data_dir=":memory:"),
            Client(nodes, objects=[texts], settings=QUICK),
        ):
            revision = await numbers.put("pear", 0.5)
            with pytest.raises(
                DecodeFailed, match="the value of 'pear' in 'prices' is not of type int"
            ) as raised:
                await texts.get("pear")
            assert raised.value.index == revision
            await numbers.put("fig", 2)
            assert await texts.get("fig") == 2

    run(scenario())
