"""An attribute that is no field is reported wherever a record is sent."""

import asyncio
import linecache
import warnings
from dataclasses import dataclass, field

import pytest

from totora import Context, Events, InvalidRequest, Service, Transactional, command, query
from totora.classes.transactions.sent_records import WATCHERS, check_sent
from totora.environment import DEV_NODES
from totora.objects import Dict, Queue


@dataclass
class Order:
    status: str = "new"
    parts: "list[Order]" = field(default_factory=list)

    def __post_init__(self):
        self.size = len(self.parts)


def paid():
    order = Order()
    order.staus = "paid"
    return order


class Shop(Transactional):
    sold = Events(Order)

    @command
    def take(self, orders: list[Order]) -> None: ...

    @query
    def ask(self, order: Order) -> None: ...

    @command
    def send(self, way: str) -> None:
        if way == "job":
            jobs.put.direct(paid())
        elif way == "event":
            self.sold.emit(paid())
        else:
            Context(self).after(600, self.take, [paid()])


shop = Shop()
jobs = Queue(Order, "jobs")
orders = Dict(Order, "orders")
service = Service(shop, jobs, orders)


async def awaited():
    await shop.take([paid()])


WAYS = {
    "argument": lambda: shop.take.wait([paid()]),
    "nested": lambda: shop.take.wait(orders=[Order(parts=[paid()])]),
    "awaited": lambda: asyncio.run(awaited()),
    "query": lambda: shop.ask.wait(paid()),
    "put": lambda: jobs.put.wait(paid()),
    "value": lambda: orders.put.wait("a", paid()),
    "job": lambda: shop.send.wait("job"),
    "event": lambda: shop.send.wait("event"),
    "timer": lambda: shop.send.wait("timer"),
}


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_attribute_is_reported_once_with_the_line_that_sends_it(way):
    with warnings.catch_warnings(record=True) as caught, service.testing():
        warnings.simplefilter("always", RuntimeWarning)
        WAYS[way]()
        WAYS[way]()
    (warning,) = caught
    assert "Order.staus" in str(warning.message)
    assert "paid()" in linecache.getline(warning.filename, warning.lineno)


@pytest.mark.slow
def test_record_that_contains_itself_is_still_refused():
    order = Order()
    order.parts.append(order)
    with service.testing(), pytest.raises(InvalidRequest):
        shop.take.wait([order])


def test_client_under_dev_logs_it(monkeypatch, caplog):
    monkeypatch.setenv(DEV_NODES, "1=127.0.0.1:1")  # Nothing connects.
    before = WATCHERS.copy()
    WATCHERS.clear()
    try:
        Service(Shop())
        check_sent(paid())
    finally:
        WATCHERS[:] = before
    assert "Order.staus" in caplog.text
