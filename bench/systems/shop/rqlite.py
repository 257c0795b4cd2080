"""The shop on three servers of rqlite, with default settings.

Each call is one HTTP request to the leader, on a connection that stays open. A write is one transaction, so SQL makes its
decisions. `noparse` saves the search for functions of time and chance, which these statements do not have.
"""

import socket
import time
from functools import partial
from typing import Any, Final
from uuid import UUID

import msgspec

from bench.systems.shop.sqlite import DEFINITIONS, Rows, SqliteClient, Writes
from bench.systems.shop.workload import TELLERS_PER_BRANCH
from bench.systems.web.servers import Servers
from support.ports import HOST, free_addresses

READ_LEVELS: Final = {"rqlite": "linearizable", "rqlite-weak": "weak"}
"""A linearizable read is confirmed by a majority, as in totora. A weak one, the default, is not, as in dqlite."""

# An unknown item has no price, so that `NOT NULL` undoes the order.
_ADD_LINES: Final = """
    INSERT INTO lines SELECT ?1, (SELECT next_order FROM districts WHERE id = ?1), row_number() OVER () - 1, key + 0, value,
    cents * value, shelf FROM json_each(?2) LEFT JOIN items ON items.id = key + 0 LEFT JOIN stock ON stock.id = items.id"""
_TAKE_STOCK: Final = """
    UPDATE stock SET quantity = quantity - value + 91 * (quantity < value + 10), sold = sold + value, orders = orders + 1
    FROM json_each(?) WHERE stock.id = key + 0"""
_ADD_ORDER: Final = """
    INSERT INTO orders SELECT ?1, next_order, ?2, ?3, ?4,
    (SELECT sum(cents) FROM lines WHERE district = ?1 AND number = next_order) * (100 + tax - discount) / 100, 'new'
    FROM districts, customers WHERE districts.id = ?1 AND customers.id = ?2"""
_NEW_ORDER: Final = """
    FROM districts CROSS JOIN orders ON district = districts.id AND number = next_order
    CROSS JOIN customers ON customers.id = customer WHERE districts.id = ?"""


class _Http:
    """`http.client` would need more processor time than the server."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection((HOST, port))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = self._socket.makefile("rb")

    def ask(self, request: str, body: bytes = b"") -> Any:
        """Raises RuntimeError for any status but 200."""
        head = f"{request} HTTP/1.1\r\nHost: {HOST}\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
        self._socket.sendall(head.encode() + body)
        status, size, answer = self._reader.readline(), None, b""
        while (line := self._reader.readline()) not in (b"\r\n", b""):
            if line.startswith(b"Content-Length:"):
                size = int(line[15:])
        if size is not None:
            answer = self._reader.read(size)
        while size is None and (chunk := self._reader.read(int(self._reader.readline(), 16) + 2)[:-2]):
            answer += chunk
        if b" 200 " not in status:
            raise RuntimeError(f"rqlite: {status!r}, {answer!r}")
        return msgspec.json.decode(answer)


def _nodes(port: int) -> list[dict[str, Any]]:
    try:
        return list(_Http(port).ask("GET /nodes?ver=2")["nodes"])
    except OSError, RuntimeError:
        return []


def start_rqlite(servers: Servers) -> None:
    """The first server begins the cluster, so it leads."""
    peers = {id: f"{HOST}:{port}" for id, (_, port) in free_addresses(3).items()}
    for id, port in enumerate(servers.ports, 1):
        addresses = "-http-addr", f"{HOST}:{port}", "-raft-addr", peers[id]
        joining = ("-join", peers[1]) if id > 1 else ()
        servers.start(id, "rqlited", "-node-id", id, *addresses, *joining, servers.folder / str(id))
        servers.wait_for(f"rqlite has {id} voters", partial(_is_led, servers.ports[0], id))


def _is_led(port: int, count: int) -> bool:
    nodes = _nodes(port)
    return sum(each["voter"] for each in nodes) == count and any(each["leader"] for each in nodes)


class Rqlite(SqliteClient):
    """A `workload.Client`. level: that of its reads."""

    def __init__(self, ports: list[int], level: str) -> None:
        leader = next(each["id"] for each in _nodes(ports[0]) if each["leader"])
        self._http = _Http(ports[int(leader) - 1])
        self._query = f"POST /db/query?noparse&level={level}"

    def _send(self, request: str, *statements: tuple[Any, ...]) -> Rows:
        """Return the rows of the last statement."""
        answer = self._http.ask(request, msgspec.json.encode(statements))
        for error in filter(None, (each.get("error") for each in (answer, *answer.get("results", ())))):
            raise (KeyError if "NOT NULL" in error else RuntimeError)(error)
        rows: Rows = answer["results"][-1].get("values", [])
        return rows

    def _write(self, *statements: tuple[Any, ...]) -> Rows:
        return self._send("POST /db/request?transaction&noparse", *statements)

    def execute(self, sql: str, parameters: tuple[Any, ...] = (), /) -> Rows:
        return self._write((sql, *parameters))

    def _insert(self, table: str, rows: str) -> None:
        Writes(self).insert(table, rows)

    def _select(self, sql: str, *parameters: int) -> Rows:
        return self._send(self._query, (sql, *parameters))

    def load(self, customers: int) -> None:
        self._write(*((definition,) for definition in DEFINITIONS))
        super().load(customers)

    def order(self, district: int, customer: int, basket: dict[int, int]) -> int:
        wanted = msgspec.json.encode(basket).decode()
        rows = self._write(
            (_ADD_LINES, district, wanted),
            (_TAKE_STOCK, wanted),
            (_ADD_ORDER, district, customer, time.time(), len(basket)),
            (f"INSERT INTO outbox SELECT NULL, mail, number, cents {_NEW_ORDER}", district),
            ("UPDATE districts SET next_order = next_order + 1 WHERE id = ?", district),
            ("SELECT cents FROM outbox WHERE id = last_insert_rowid()",),
        )
        return int(rows[0][0])

    def transfer(self, id: UUID, source: int, target: int, teller: int, cents: int) -> int:
        rows = self._write(
            ("UPDATE accounts SET cents = cents + ? WHERE id = ?", -cents, source),
            ("UPDATE accounts SET cents = cents + ? WHERE id = ?", cents, target),
            (
                "INSERT INTO history VALUES (?, ?, ?, ?, ?, ?)",
                f"x'{id.hex}'",
                source,
                target,
                teller,
                cents,
                time.time(),
            ),
            ("UPDATE tellers SET cents = cents + ? WHERE id = ?", cents, teller),
            ("UPDATE branches SET cents = cents + ? WHERE id = ?", cents, teller // TELLERS_PER_BRANCH),
            ("SELECT cents FROM accounts WHERE id = ?", source),
        )
        return int(rows[0][0])
