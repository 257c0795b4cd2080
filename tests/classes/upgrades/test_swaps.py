"""`Dict.swap` accepts the value that its caller has read, whichever release has stored it."""

import asyncio
from itertools import product

import pytest
from msgspec import msgpack

from tests.classes.upgrades.shop import run, with_items
from totora import InvalidRequest
from totora.raft.wire.entries import EntryCodec
from totora.schema import fitting

pytestmark = pytest.mark.release

DATACLASS = "@dataclass(frozen=True)\nclass Item"


@pytest.mark.parametrize(
    ("head", "count", "execute_on"),
    [
        (DATACLASS, "int", None),
        ("class Item(msgspec.Struct, array_like=True, tag=True)", "int", None),
        ("class Item(msgspec.Struct)", "int", "all"),
        ("class Item(msgspec.Struct)", "float", "all"),
    ],
)
def test_get_then_swap_succeeds_unless_it_would_lose_a_field(head, count, execute_on):
    old, new = (
        with_items("Dict", fields).replace(DATACLASS, head).replace("Dict(Item", "Dict(list[Item]")
        for fields in ("count: int", f"count: {count}; paid: int = 0")
    )

    async def scenario(cluster):
        await cluster.start(new, 3)
        items = {id: cluster.objects[id][-1] for id in (1, 3)}

        def value(id, *fields):
            return [cluster.shop(id).new(*fields)]

        for leader in 3, 1:
            await cluster.lead(leader)
            for writer, id in product(items, repeat=2):
                own = items[id]
                for swap in own.swap, own.swap.using(key=f"{leader} {writer} {id}"):
                    await items[writer].put("key", value(writer, 1))
                    assert not await own.swap("key", value(id, 5), None)
                    assert not await items[3].swap("key", value(3, 1, 70), None)
                    assert await swap("key", await own.get("key"), value(id, 2))
                await items[writer].put("key", value(writer, 1))
                assert all(
                    await asyncio.gather(own.put("key", value(id, 1)), own.swap("key", value(id, 1), None))
                )
            await items[3].put("paid", value(3, 1, 70))
            with pytest.raises(InvalidRequest, match="paid"):
                await items[1].swap("paid", await items[1].get("paid"), value(1, 2))
        await cluster.start(old, 3, 2, 1)
        await cluster.lead(1)
        with pytest.raises(InvalidRequest, match="paid"):
            await cluster.objects[1][-1].swap("paid", value(1, 1), None)

    run(scenario, old, execute_on)


def run_with_both_releases(scenario, execute_on=None):
    """The scenario gets the `Dict` and the class of each release. The old one has stored `Item(1)`."""

    async def main(cluster):
        await cluster.start(with_items("Dict", "count: int; paid: int = 0"), 3)
        await cluster.lead(3)
        await cluster.objects[1][-1].put("key", cluster.shop().new(1))
        await scenario(*((cluster.objects[id][-1], cluster.shop(id).new) for id in (1, 3)))

    run(main, with_items("Dict", "count: int"), execute_on)


@pytest.mark.parametrize("execute_on", [None, "all"])
def test_swap_succeeds_while_both_releases_write_an_equal_value(execute_on):
    async def renew(items, item):
        for _ in range(20):
            assert await items.swap("key", item(1), item(1))

    async def scenario(old, new):
        await asyncio.gather(renew(*old), renew(*new))

    run_with_both_releases(scenario, execute_on)


def test_swap_succeeds_behind_writes_that_fail():
    async def scenario(_, new):
        items, item = new
        encoded = msgpack.encode(item(1))
        failing = items.swap("key", None, item(1)), items.machine.put("key", encoded, 0, 99)
        assert await asyncio.gather(*failing, items.swap("key", item(1), None)) == [False, 0, True]

    run_with_both_releases(scenario)


def test_swap_ignores_no_part_of_the_expected_value():
    async def scenario(_, new):
        """A client of 0.5.0 does not describe its type, which may have further fields."""
        assert not await new[0].machine.swap("key", msgpack.encode({"count": 1, "tip": 70}), None)

    run_with_both_releases(scenario)


def test_small_expected_value_does_not_split_a_large_stored_one(monkeypatch):
    schema = EntryCodec(list[int]).schema
    monkeypatch.delattr(fitting, "_parts_read")
    assert not fitting.is_read_alike(schema, schema.kind, msgpack.encode([1]), msgpack.encode([1] * 1_000))
