"""The shop as a `SqliteMachine` with `apply`, and its client. It uses only what release 0.7.0 has."""

import time
from typing import Any, Final
from uuid import UUID

from msgspec import Struct

from bench.systems.shop.sqlite import DEFINITIONS, Rows, SqliteClient, Writes
from totora import Client, CommandFailed, SqliteMachine

QUERY_THREADS: Final = 4


class Insert(Struct, tag=True):
    table: str
    rows: str


class Order(Struct, tag=True):
    district: int
    customer: int
    basket: dict[int, int]
    at: float


class Transfer(Struct, tag=True):
    id: bytes
    source: int
    target: int
    teller: int
    cents: int
    at: float


class Select(Struct):
    sql: str
    parameters: tuple[int, ...]


class Shop(SqliteMachine):
    tables = ";".join(DEFINITIONS)

    def apply(self, command: Order | Transfer | Insert) -> int | None:
        match command:
            case Order(district, customer, basket, at):
                return Writes(self.db).order(district, customer, basket, at)
            case Transfer(id, source, target, teller, cents, at):
                return Writes(self.db).transfer(id, source, target, teller, cents, at)
            case Insert(table, rows):
                Writes(self.db).insert(table, rows)
                return None

    def query(self, query: Select) -> Rows:
        return self.db.execute(query.sql, query.parameters).fetchall()


class ThreadedShop(Shop):
    query_threads = QUERY_THREADS


class Apply(SqliteClient):
    """A `workload.Client`. It stays connected until its process ends."""

    def __init__(self, nodes: str, machine: type[Shop]) -> None:
        self._client: Any = Client(nodes, machine=machine).__enter__()

    def _apply(self, command: Order | Transfer | Insert) -> Any:
        try:
            return self._client.wait(self._client.apply, command)
        except CommandFailed as failed:
            raise failed.error from None

    def _insert(self, table: str, rows: str) -> None:
        self._apply(Insert(table, rows))

    def _select(self, sql: str, *parameters: int) -> Rows:
        rows: Rows = self._client.wait(self._client.query, Select(sql, parameters))
        return rows

    def order(self, district: int, customer: int, basket: dict[int, int]) -> int:
        return int(self._apply(Order(district, customer, basket, time.time())))

    def transfer(self, id: UUID, source: int, target: int, teller: int, cents: int) -> int:
        return int(self._apply(Transfer(id.bytes, source, target, teller, cents, time.time())))
