"""A caller in the process of a node gets the same results and errors, wherever the command is executed."""

import asyncio
import enum
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from fractions import Fraction
from typing import Any, NamedTuple
from uuid import UUID

import msgspec
import pydantic
import pytest

from support.waiting import HANG_S
from totora import CommandFailed, Service, Settings, Table, Transactional, command
from totora.machines import Objects
from totora.sim import World

pytestmark = pytest.mark.slow


@dataclass
class Order:
    id: UUID
    tags: set[str]


class Model(pydantic.BaseModel):
    price: Decimal


class Point(NamedTuple):
    x: int


class Struct(msgspec.Struct):
    at: datetime


class Color(enum.StrEnum):
    RED = "red"


class TooFew(Exception):
    def __init__(self, item, left):
        super().__init__(f"only {left} of {item}")
        self.item, self.left = item, left


def local_classes():
    @dataclass
    class Local:
        count: int

    class LocalError(LookupError):
        pass

    return Local, LocalError


Local, LocalError = local_classes()
ORDER = Order(UUID(int=1), {"a"})
RESULTS = [
    *(None, True, 1, 1 << 63, 1.0, "a", b"a", [1], {"a": [None]}, (1, 2), {1}, frozenset("a"), {(1, 2): 3}),
    *(ORDER, [ORDER], {"a": (ORDER,)}, Model(price=Decimal("1.10")), Point(1), Color.RED, Local(1)),
    *(UUID(int=2), Decimal("0.1"), Struct(datetime(2020, 1, 1, tzinfo=UTC))),
]
ERRORS = [
    lambda: KeyError(("a", 1)),
    lambda: ValueError(ORDER, Local(1)),
    lambda: TooFew("pear", 2),
    lambda: LocalError("a"),
    lambda: OSError(2, "missing"),
    lambda: ExceptionGroup("two", [LocalError(1), KeyError(2)]),
]


class Shop(Transactional):
    orders: Table[int, Order]

    @command
    def unannotated(self, case: int):
        return RESULTS[case]

    @command
    def anything(self, case: int) -> Any:
        self.orders[case] = ORDER
        return RESULTS[case]

    @command
    def fail(self, case: int) -> None:
        error = ERRORS[case]()
        error.order = ORDER
        error.add_note("a note")
        raise error

    @command
    def fail_with_any_object(self) -> None:
        raise ValueError(Fraction(1, 3))

    @command
    def stop(self) -> None:
        raise StopIteration


def on_each_node(execute_on, check):
    world, shops = World(1, settings=replace(Settings(segment_bytes=4 << 20), execute_on=execute_on)), {}

    async def scenario(_):
        for id, host in world.hosts.items():
            shops[id] = Shop()
            machine = Objects([shops[id]])
            world.machine = lambda machine=machine: machine
            machine.bind(await host.start())
        await world.elected()
        for id, shop in shops.items():
            await check(shop, world.hosts[id].running)
        assert not any(host.running.status().diverged for host in world.hosts.values())

    world.run(scenario)


@pytest.mark.parametrize("execute_on", ["leader", "all"])
def test_result_without_a_type_keeps_its_classes(execute_on):
    async def check(shop, _):
        for call in shop.unannotated, shop.anything:
            assert repr(await asyncio.gather(*map(call, range(len(RESULTS))))) == repr(RESULTS)
            assert await call.using(timeout_s=5)(RESULTS.index(ORDER)) == ORDER

    on_each_node(execute_on, check)


@pytest.mark.parametrize("execute_on", ["leader", "all"])
def test_error_keeps_its_class_arguments_and_attributes(execute_on):
    async def check(shop, _):
        for case, make in enumerate(ERRORS):
            with pytest.raises(type(make())) as raised:
                await shop.fail(case)
            assert repr(raised.value) == repr(make())
            assert vars(raised.value) == vars(make()) | {"order": ORDER, "__notes__": ["a note"]}
            assert "in fail" in str(raised.getrepr(style="short"))
        with pytest.raises(ValueError, match=r"^1/3$"):
            await shop.fail_with_any_object()

    on_each_node(execute_on, check)


@pytest.mark.parametrize("execute_on", ["leader", "all"])
def test_failed_command_names_its_entry(execute_on):
    async def check(shop, node):
        failed = await asyncio.gather(shop.stop(), shop.stop(), return_exceptions=True)
        failed += await asyncio.gather(shop.stop.using(timeout_s=5)(), return_exceptions=True)
        assert [each.index for each in failed] == [each.index async for each in node.entries()][-3:]
        assert {(type(each), type(each.error), type(each.__cause__)) for each in failed} == {
            (CommandFailed, StopIteration, StopIteration)
        }

    on_each_node(execute_on, check)


@pytest.mark.parametrize("execute_on", ["leader", "all"])
def test_client_gets_a_result_without_a_type_as_plain_data(execute_on):
    shop = Shop()
    with Service(shop, settings=Settings(request_timeout_s=HANG_S), execute_on=execute_on).testing():
        assert shop.anything.wait(RESULTS.index(ORDER)) == {"id": str(ORDER.id), "tags": ["a"]}
