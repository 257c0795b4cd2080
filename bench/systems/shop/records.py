"""The records of the shop. They are pydantic models if the variable SHOP_RECORDS is `pydantic`, and otherwise dataclasses."""

import os
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final, NamedTuple, cast, dataclass_transform, get_type_hints
from uuid import UUID


@dataclass_transform()
def record[T](cls: type[T]) -> type[T]:
    if os.environ.get("SHOP_RECORDS") != "pydantic":
        return dataclass(cls)
    from pydantic import create_model

    return cast(type[T], create_model(cls.__name__, __module__=__name__, **get_type_hints(cls)))


@record
class District:
    name: str
    tax: int
    next_order: int


@record
class Customer:
    name: str
    mail: str
    street: str
    city: str
    discount: int
    since: datetime


@record
class Item:
    name: str
    cents: int
    text: str


@record
class Stock:
    quantity: int
    sold: int
    orders: int
    shelf: str


@record
class Order:
    district: int
    number: int
    customer: int
    placed: datetime
    lines: int
    cents: int
    status: str


@record
class Line:
    item: int
    quantity: int
    cents: int
    shelf: str


@record
class Account:
    name: str
    cents: int


@record
class Entry:
    source: int
    target: int
    teller: int
    cents: int
    at: datetime


@record
class Wanted:
    item: int
    quantity: int


@record
class Mail:
    address: str
    number: int
    cents: int


@record
class Receipt:
    number: int
    cents: int


@record
class Summary:
    title: str
    customer: int
    placed: datetime


def summary_of(order: Order) -> Summary:
    return Summary(
        title=f"order {order.district}-{order.number}", customer=order.customer, placed=order.placed
    )


class Serial(int):
    """A key that the database chooses."""


class Layout(NamedTuple):
    """The record and the key of a table."""

    record: Any
    key: tuple[str, ...] = ("id",)
    key_type: type = int

    @property
    def columns(self) -> dict[str, type]:
        return {**dict.fromkeys(self.key, self.key_type), **self.record.__annotations__}


TABLES: Final = {
    "districts": Layout(District),
    "customers": Layout(Customer),
    "items": Layout(Item),
    "stock": Layout(Stock),
    "orders": Layout(Order, ("district", "number")),
    "lines": Layout(Line, ("district", "number", "position")),
    "accounts": Layout(Account),
    "tellers": Layout(Account),
    "branches": Layout(Account),
    "history": Layout(Entry, key_type=UUID),
    "outbox": Layout(Mail, key_type=Serial),
}
