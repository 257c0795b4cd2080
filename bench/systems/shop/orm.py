"""The shop on PostgreSQL through Django's ORM, with bulk statements and a connection that stays open."""

from datetime import UTC, datetime
from importlib import import_module
from types import SimpleNamespace
from typing import Any, Final, cast
from uuid import UUID

from bench.systems.shop.records import TABLES, Customer, Layout, Order, Serial
from bench.systems.shop.sql import Statements
from bench.systems.shop.workload import TELLERS_PER_BRANCH
from support.ports import HOST

_FIELDS: Final = {
    int: "BigIntegerField",
    str: "TextField",
    datetime: "DateTimeField",
    UUID: "UUIDField",
    Serial: "BigAutoField",
}


def _manager(table: str, layout: Layout) -> Any:
    """Define the model of a table, and return its `objects`."""
    models = import_module("django.db.models")
    members = {
        name: getattr(models, _FIELDS[kind])(primary_key=layout.key == (name,))
        for name, kind in layout.columns.items()
    }
    if len(layout.key) > 1:
        members["pk"] = models.CompositePrimaryKey(*layout.key)
    members |= {"__module__": __name__, "Meta": type("Meta", (), {"app_label": "shop", "db_table": table})}
    return cast(Any, type(table.title(), (models.Model,), members)).objects


class Django(Statements):
    """A `workload.Client`. Only `load` and `total` use plain statements."""

    def __init__(self, port: int, database: str) -> None:
        super().__init__(port, database)
        address = {"HOST": HOST, "PORT": port, "USER": "postgres", "NAME": database}
        databases = {"default": {"ENGINE": "django.db.backends.postgresql", **address}}
        import_module("django.conf").settings.configure(TIME_ZONE="UTC", DATABASES=databases)
        import_module("django").setup()
        self._atomic = import_module("django.db.transaction").atomic
        self._cents = import_module("django.db.models").F("cents")
        self._tables = SimpleNamespace(**{name: _manager(name, layout) for name, layout in TABLES.items()})

    def order(self, district: int, customer: int, basket: dict[int, int]) -> int:
        tables = self._tables
        with self._atomic():
            buyer, items = tables.customers.get(id=customer), tables.items.in_bulk(list(basket))
            prices = {id: items[id].cents * count for id, count in basket.items()}
            stocks = self._take_stock(basket)
            place = tables.districts.select_for_update().get(id=district)
            total: int = sum(prices.values()) * (100 + place.tax - buyer.discount) // 100
            key = {"district": district, "number": place.next_order}
            place.next_order += 1
            place.save(update_fields=["next_order"])
            tables.lines.bulk_create(
                tables.lines.model(
                    **key,
                    position=position,
                    item=stock.id,
                    quantity=basket[stock.id],
                    cents=prices[stock.id],
                    shelf=stock.shelf,
                )
                for position, stock in enumerate(stocks)
            )
            tables.orders.create(
                **key,
                customer=customer,
                placed=datetime.now(UTC),
                lines=len(basket),
                cents=total,
                status="new",
            )
            tables.outbox.create(address=buyer.mail, number=key["number"], cents=total)
        return total

    def _take_stock(self, basket: dict[int, int]) -> list[Any]:
        stocks = list(self._tables.stock.select_for_update().filter(id__in=list(basket)).order_by("id"))
        for stock in stocks:
            stock.quantity += (91 if stock.quantity < basket[stock.id] + 10 else 0) - basket[stock.id]
            stock.sold += basket[stock.id]
            stock.orders += 1
        # An upsert avoids the long CASE expressions of `bulk_update`.
        self._tables.stock.bulk_create(
            stocks, update_conflicts=True, unique_fields=["id"], update_fields=["quantity", "sold", "orders"]
        )
        return stocks

    def transfer(self, id: UUID, source: int, target: int, teller: int, cents: int) -> int:
        tables = self._tables
        with self._atomic():
            for account, change in sorted([(source, -cents), (target, cents)]):
                tables.accounts.filter(id=account).update(cents=self._cents + change)
            rest: int = tables.accounts.get(id=source).cents
            tables.history.create(
                id=id, source=source, target=target, teller=teller, cents=cents, at=datetime.now(UTC)
            )
            tables.tellers.filter(id=teller).update(cents=self._cents + cents)
            tables.branches.filter(id=teller // TELLERS_PER_BRANCH).update(cents=self._cents + cents)
        return rest

    def page(self, customer: int, limit: int) -> list[Order]:
        return list(self._tables.orders.filter(customer=customer).order_by("-placed")[:limit])

    def row(self, customer: int) -> Customer:
        return cast(Customer, self._tables.customers.get(id=customer))
