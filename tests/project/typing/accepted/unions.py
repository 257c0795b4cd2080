"""Objects take unions and other annotations as their type, and keep all members."""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias, assert_type

import msgspec

from totora import Events, Replicated, command
from totora.objects import Dict, Queue, Set


class Card(msgspec.Struct, tag=True, frozen=True):
    number: str


class Cash(msgspec.Struct, tag=True, frozen=True): ...


Payment: TypeAlias = Card | Cash


class Till(Replicated):
    paid = Events(Card | Cash)
    refunded = Events(Payment)
    counted = Events(int)

    @command
    def pay(self) -> None:
        self.paid.emit(Card("1"))
        self.paid.emit(Cash())
        self.refunded.emit(Cash())


assert_type(Dict(Card | Cash), Dict[Card | Cash])
assert_type(Dict(Payment, "payments"), Dict[Card | Cash])
assert_type(Dict(int | None), Dict[int | None])
assert_type(Dict(list[Card | Cash]), Dict[list[Card | Cash]])
assert_type(Dict(Annotated[int, msgspec.Meta(ge=0)]), Dict[int])
assert_type(Queue(Card | Cash, deliveries_max=3), Queue[Card | Cash])
assert_type(Queue(value_type=Card | Cash | None), Queue[Card | Cash | None])
assert_type(Set(int | str), Set[int | str])
switches: Dict[Literal["on", "off"]] = Dict(Literal["on", "off"])


def of_class(kind: type[Card]) -> Queue[Card]:
    return Queue(kind)


async def use(till: Till) -> None:
    payments, jobs = Dict(Card | Cash), Queue(Card | Cash)
    await payments.put("a", Cash())
    assert_type(await payments.get("a"), Card | Cash | None)
    await jobs.put(Cash())
    assert_type((await jobs.take()).value, Card | Cash)
    assert_type((await anext(till.paid.listen())).value, Card | Cash)
    assert_type((await anext(till.counted.listen())).value, int)
