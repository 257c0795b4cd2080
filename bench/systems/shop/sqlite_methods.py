"""The shop as a `SqliteMachine` with methods, and its client."""

import time
from uuid import UUID

from bench.systems.shop.sqlite import DEFINITIONS, Rows, SqliteClient, Writes
from totora import Service, SqliteMachine, command, query


class Shop(SqliteMachine):
    tables = ";".join(DEFINITIONS)

    @command
    def insert(self, table: str, rows: str) -> None:
        Writes(self.db).insert(table, rows)

    @command
    def order(self, district: int, customer: int, basket: dict[int, int]) -> int:
        return Writes(self.db).order(district, customer, basket, time.time())

    @command
    def transfer(self, id: bytes, source: int, target: int, teller: int, cents: int) -> int:
        return Writes(self.db).transfer(id, source, target, teller, cents, time.time())

    @query
    def select(self, sql: str, parameters: tuple[int, ...]) -> Rows:
        return self.db.execute(sql, parameters).fetchall()


class Methods(SqliteClient):
    """A `workload.Client` for the nodes in TOTORA_NODES."""

    def __init__(self) -> None:
        self._shop = Shop()
        self._service = Service(machine=self._shop)

    def _insert(self, table: str, rows: str) -> None:
        self._shop.insert.wait(table, rows)

    def _select(self, sql: str, *parameters: int) -> Rows:
        return self._shop.select.wait(sql, parameters)

    def order(self, district: int, customer: int, basket: dict[int, int]) -> int:
        return self._shop.order.wait(district, customer, basket)

    def transfer(self, id: UUID, source: int, target: int, teller: int, cents: int) -> int:
        return self._shop.transfer.wait(id.bytes, source, target, teller, cents)
