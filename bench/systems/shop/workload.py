"""The first rows of the shop, its random calls, and the checks of their answers and of the tables."""

import random
from collections import Counter
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Any, Final, Protocol
from uuid import UUID

from bench.systems.shop.records import TABLES, Customer, Order, Summary

DISTRICTS: Final = 10
TELLERS_PER_BRANCH: Final = 10
PAGE: Final = 20
PER_CUSTOMER: Final = 20
"""The number of items, accounts and earlier orders."""

CALLS: Final = {
    **{call: [call] for call in ("order", "transfer", "page", "summaries", "row")},
    "mix": ["order", "transfer", *["page"] * 3, *["row"] * 5],
}
BESIDE_REPORT: Final = "mix+report"
"""The mix, while one more worker repeats `REPORT`. Only systems with SQL have it."""
REPORTED_ITEMS: Final = 250
REPORT: Final = (
    "SELECT count(*) FROM items AS a, items AS b "
    f"WHERE a.id < {REPORTED_ITEMS} AND b.id < {{items}} AND (a.cents + b.cents) % 7 = 0"
)

_OPENED: Final = datetime(2020, 1, 1, tzinfo=UTC)


class Client(Protocol):
    """The shop on one system."""

    def load(self, customers: int) -> None: ...

    def total(self, table: str, field: str) -> int:
        """The sum of a field, or the number of rows if `field` is empty."""
        ...

    def order(self, district: int, customer: int, basket: dict[int, int]) -> int:
        """Return the price. Raises KeyError for an unknown item."""
        ...

    def transfer(self, id: UUID, source: int, target: int, teller: int, cents: int) -> int: ...

    def page(self, customer: int, limit: int) -> Sequence[Order]: ...

    def summaries(self, customer: int, limit: int) -> Sequence[Summary]: ...

    def row(self, customer: int) -> Customer: ...


def first_counts(customers: int) -> dict[str, int]:
    """The number of rows that each table begins with."""
    small = {"districts": DISTRICTS, "branches": DISTRICTS, "tellers": TELLERS_PER_BRANCH * DISTRICTS}
    large = dict.fromkeys(("items", "stock", "orders", "accounts"), PER_CUSTOMER * customers)
    return small | large | {"customers": customers}


def first_row(table: str, n: int, customers: int) -> dict[str, Any]:
    """The columns of the row with this number. Earlier orders have negative numbers."""
    values: tuple[object, ...]
    match table:
        case "districts":
            values = n, f"district {n}", _tax(n), 0
        case "customers":
            values = n, f"customer {n}", f"c{n}@example.org", f"street {n}", "city", _discount(n), _OPENED
        case "items":
            values = n, f"item {n}", _price(n), f"the description of item {n}, in a few words"
        case "stock":
            values = n, 91, 0, 0, f"aisle {n % 40}, shelf {n % 700}"
        case "orders":
            values = n % DISTRICTS, ~n, n % customers, _OPENED + timedelta(seconds=n), 0, 0, "sent"
        case _:
            values = n, f"account {n}", 0
    return dict(zip(TABLES[table].columns, values, strict=True))


def _tax(district: int) -> int:
    return district % 20


def _discount(customer: int) -> int:
    return customer % 10


def _price(item: int) -> int:
    return 100 + item % 9_900


@cache
def _reported_pairs(items: int) -> int:
    rests = Counter(_price(item) % 7 for item in range(items))
    return sum(rests[-_price(item) % 7] for item in range(min(items, REPORTED_ITEMS)))


def arguments_of(call: str, customers: int) -> tuple[Any, ...]:
    """Baskets are sorted, so that PostgreSQL has no deadlocks. One in 100 ends with an unknown item."""
    ids, customer = range(PER_CUSTOMER * customers), random.randrange(customers)
    if call == "order":
        items = sorted(random.sample(ids, random.randint(5, 15))) + [-1] * (random.random() < 0.01)
        counts = random.choices(range(1, 11), k=len(items))
        return random.randrange(DISTRICTS), customer, dict(zip(items, counts, strict=True))
    if call == "transfer":
        teller = random.randrange(TELLERS_PER_BRANCH * DISTRICTS)
        return UUID(int=random.getrandbits(128)), *random.sample(ids, 2), teller, random.randint(1, 5_000)
    if call == "report":
        return (len(ids),)
    return (customer,) if call == "row" else (customer, PAGE)


def check_answer(call: str, arguments: tuple[Any, ...], answer: Any, done: Counter[str]) -> None:
    """Raise RuntimeError for a wrong answer, and add what it acknowledges to `done`. None stands for KeyError."""
    if call == "order":
        district, customer, basket = arguments
        cents = sum(_price(item) * count for item, count in basket.items())
        cents = cents * (100 + _tax(district) - _discount(customer)) // 100
        is_right = answer == (None if -1 in basket else cents)
        if answer is not None:
            done.update(orders=1, lines=len(basket), pieces=sum(basket.values()), billed=cents)
    elif call == "transfer":
        is_right = type(answer) is int
        done.update(transfers=1, moved=arguments[-1])
    elif call == "report":
        is_right = answer == _reported_pairs(*arguments)
    elif call == "row":
        is_right = answer.name == f"customer {arguments[0]}"
    else:
        times = [order.placed for order in answer if order.customer == arguments[0]]
        is_right = len(times) == len(answer) == PAGE and times == sorted(times, reverse=True)
    if not is_right:
        raise RuntimeError(f"{call}{arguments} returned {answer!r}")


def broken_invariants(total: Callable[[str, str], int], customers: int, done: Counter[str]) -> list[str]:
    """The tables must hold exactly what was acknowledged. total: see `Client.total`."""
    sums = {
        ("districts.next_order", "outbox"): done["orders"],
        ("orders", "by_customer"): done["orders"] + PER_CUSTOMER * customers,
        ("orders.cents",): done["billed"],
        ("lines", "stock.orders"): done["lines"],
        ("lines.quantity", "stock.sold"): done["pieces"],
        ("history",): done["transfers"],
        ("history.cents", "tellers.cents", "branches.cents"): done["moved"],
        ("accounts.cents",): 0,
    }
    return [
        f"the total of {name} is {found}, not {expected}"
        for names, expected in sums.items()
        for name in names
        if (found := total(*name.partition(".")[::2])) != expected
    ]
