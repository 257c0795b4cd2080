"""A model with a deprecated field works in calls, and commands that every node executes keep the effect of release 0.6.0."""

import asyncio

import pytest
from pydantic import BaseModel, Field

from support.ports import free_addresses
from totora import Context, Node, Table, Transactional, command, query
from totora.classes.values.written.before_rules_7 import encode_in_order
from totora.raft.wire.entries import EntryCodec
from totora.schema.copies import copied
from totora.schema.models import pydantic_version

if pydantic_version() < (2, 7):
    pytest.skip("fields cannot be deprecated", allow_module_level=True)

pytestmark = pytest.mark.filterwarnings("ignore:use labels")


class Item(BaseModel):
    tags: set[str] = Field(deprecated="use labels")
    seen: int = 0


class Shop(Transactional):
    items: Table[int, Item]

    @command
    def put(self, item: Item) -> int:
        self.items[len(self.items)] = item
        return len(self.items)

    @query
    def mark(self) -> None:
        self.items[0].seen += 1

    @command
    def put_and_mark(self) -> int:
        self.items[0] = Item(tags={"a"})
        self.mark.direct()
        return len(self.items)

    @command
    def repeat(self) -> None:
        Context(self).every(3600, self.put, Item(tags={"a"}))


def result_of(call, execute_on):
    async def main():
        shop = Shop()
        async with Node(1, free_addresses(1), objects=[shop], execute_on=execute_on, data_dir=":memory:"):
            return await call(shop)

    return asyncio.run(main())


@pytest.mark.filterwarnings("error")
def test_an_argument_is_copied_without_a_warning():
    item = Item(tags={"a"})
    duplicate = copied(item)
    vars(item)["tags"].clear()
    assert vars(duplicate)["tags"] == {"a"}


@pytest.mark.slow
@pytest.mark.parametrize("execute_on", ["leader", "all"])
def test_a_call_with_an_idempotency_key_takes_effect_once(execute_on):
    async def put_twice(shop):
        return [await shop.put.using(key="k")(Item(tags={"a", "b"})) for _ in range(2)]

    assert result_of(put_twice, execute_on) == [1, 1]


def test_a_command_whose_query_changes_the_model_still_succeeds_on_every_node():
    assert result_of(lambda shop: shop.put_and_mark(), "all") == 1


@pytest.mark.slow
def test_a_repeating_timer_works_at_the_leader_and_still_fails_on_every_node():
    assert result_of(lambda shop: shop.repeat(), "leader") is None
    with pytest.raises(Exception, match=r"AttributeError|^tags$"):
        result_of(lambda shop: shop.repeat(), "all")


def test_a_value_still_fails_before_rules_7():
    with pytest.raises(AttributeError, match="tags"):
        encode_in_order(EntryCodec(Item), Item(tags={"a"}))
