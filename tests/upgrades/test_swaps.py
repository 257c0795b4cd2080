"""`Dict.swap` accepts the value that its caller has read, whichever release has stored it."""

import asyncio
from itertools import product

import pytest

from tests.upgrades.shop import run, with_items
from totora import InvalidRequest

pytestmark = pytest.mark.ci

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
