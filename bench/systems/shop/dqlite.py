"""The shop on three servers from Debian's package go-dqlite."""

import fcntl
import json
import subprocess
import time
from collections.abc import Generator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final
from uuid import UUID

from bench.systems.shop.dqlite_wire import DqliteConnection
from bench.systems.shop.sqlite import DEFINITIONS, Rows, SqliteClient, Writes
from bench.systems.web.servers import Servers
from support.ports import HOST, free_addresses
from support.waiting import HANG_S

_PRICES: Final = """
    SELECT items.id, cents * value, shelf FROM json_each(?)
    CROSS JOIN items ON items.id = key + 0 CROSS JOIN stock ON stock.id = items.id"""
_TAKE_STOCK: Final = """
    UPDATE stock SET quantity = quantity - value + 91 * (quantity < value + 10), sold = sold + value, orders = orders + 1
    FROM json_each(?) WHERE stock.id = key + 0"""


def start_dqlite(servers: Servers) -> None:
    first = f"{HOST}:{servers.ports[0]}"

    def lists(word: str, count: int) -> bool:
        command = ["dqlite", "--servers", first, "demo", ".cluster"]
        listed = subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=False)
        return listed.stdout.count(word) == count

    for id, (_, api_port) in free_addresses(3).items():
        addresses = "--api", f"{HOST}:{api_port}", "--db", f"{HOST}:{servers.ports[id - 1]}"
        joining = ("--join", first) if id > 1 else ()
        servers.start(id, "dqlite-demo", *addresses, "--dir", servers.folder, *joining)
        servers.wait_for(f"dqlite has {id} members", partial(lists, HOST, id))
    servers.wait_for("dqlite has three voters", partial(lists, "voter", 3))


class _RemoteWrites(Writes):
    """A statement costs a round trip, so each handles all lines of an order, as with psycopg."""

    def _add_lines(self, district: int, number: int, basket: dict[int, int]) -> int:
        wanted = json.dumps(basket)
        found = {item: rest for item, *rest in self._db.execute(_PRICES, (wanted,))}
        lines = [
            (district, number, position, item, basket[item], *found[item])
            for position, item in enumerate(basket)
        ]
        self._db.execute(_TAKE_STOCK, (wanted,))
        self.insert("lines", json.dumps(lines))
        return sum(int(cents) for cents, _ in found.values())


class Dqlite(SqliteClient):
    """A `workload.Client`. Writers queue on a file in the folder, so that they need not retry after SQLITE_BUSY."""

    def __init__(self, port: int, folder: Path) -> None:
        self._lock = (folder / "writer.lock").open("w")
        self._db = DqliteConnection(port, "shop")
        self._writes = _RemoteWrites(self._db)

    @contextmanager
    def _transaction(self) -> Generator[None]:
        fcntl.flock(self._lock, fcntl.LOCK_EX)
        try:
            self._db.execute("BEGIN")
            yield
            self._db.execute("COMMIT")
        except KeyError:
            self._db.execute("ROLLBACK")
            raise
        finally:
            fcntl.flock(self._lock, fcntl.LOCK_UN)

    def _insert(self, table: str, rows: str) -> None:
        self._writes.insert(table, rows)

    def _select(self, sql: str, *parameters: int) -> Rows:
        return list(self._db.execute(sql, parameters))

    def load(self, customers: int) -> None:
        for definition in DEFINITIONS:
            self._db.execute(definition)
        super().load(customers)

    def order(self, district: int, customer: int, basket: dict[int, int]) -> int:
        with self._transaction():
            return self._writes.order(district, customer, basket, time.time())

    def transfer(self, id: UUID, source: int, target: int, teller: int, cents: int) -> int:
        with self._transaction():
            return self._writes.transfer(id.bytes, source, target, teller, cents, time.time())
