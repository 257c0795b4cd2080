"""The four kinds of state. Each keeps an amount for every key, and the versions of its host decide that amount."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

import msgspec

from tests.versions.hosts import NEW, NEW_PYTHON, NEW_SQLITE, OLD, PATCHED_SQLITE, Versions
from totora import Service, SqlDatabase, SqliteMachine, Stale, command, query
from totora.sim.sqlite_connections import execute, read
from totora.sqlite.connections.client.transaction import Transaction
from totora.state.fingerprint import environment

TIMEOUT_S = 2
TABLE = "CREATE TABLE IF NOT EXISTS amounts (id INTEGER PRIMARY KEY, amount INTEGER)"
INSERT = "INSERT INTO amounts VALUES (?, 100 * ? + computed())"
SELECT = "SELECT id, amount FROM amounts"


class Methods(SqliteMachine):
    tables = TABLE

    @command
    def add(self, key: int) -> int:
        rows = self.db.execute(f"{INSERT} RETURNING amount", (key, environment.python_minor()))
        return rows.fetchone()[0]

    @query
    def all(self) -> dict[int, int]:
        return dict(self.db.execute(SELECT).fetchall())


class OnDisk(SqliteMachine):
    """The commands return nothing, so that no logged result reveals another amount."""

    tables = TABLE

    def apply(self, command: int) -> None:
        self.db.execute(INSERT, (command, environment.python_minor()))

    def query(self, query: None) -> dict[int, int]:
        return dict(self.db.execute(SELECT).fetchall())


class InMemory:
    def __init__(self):
        self.amounts = {}

    def apply(self, command: int) -> None:
        self.amounts[command] = environment.python_minor()

    def query(self, query: None) -> dict[int, int]:
        return dict(self.amounts)

    def snapshot(self):
        return iter([msgspec.msgpack.encode(sorted(self.amounts.items()))])

    def restore(self, parts):
        self.amounts = dict(msgspec.msgpack.decode(b"".join(parts)))


async def _write_by_method(host, key):
    return {key: await host.machine.add.using(timeout_s=TIMEOUT_S)(key)}


async def _read_by_method(host):
    return await host.machine.all.using(timeout_s=TIMEOUT_S)()


async def _write_by_connection(host, key):
    transaction = Transaction(host.machine, has_foreign_keys=False, timeout_s=TIMEOUT_S)
    await execute(transaction, TABLE)
    answer = await execute(transaction, f"{INSERT} RETURNING amount", key, OLD.python_minor)
    await transaction.commit()
    return {key: answer.rows[0][0]}


async def _read_by_connection(host):
    return dict(await read(host.machine, SELECT, TIMEOUT_S))


async def _write_by_apply(host, key):
    node = host.running
    await node.apply(key, timeout_s=TIMEOUT_S)
    # A linearizable query would tell the followers of the commit, so that they would never lag behind a caller.
    return {key: (await node.query(None, read=Stale(5), timeout_s=TIMEOUT_S))[key]}


async def _read_by_apply(host):
    return await host.running.query(None, timeout_s=TIMEOUT_S)


class Kind(NamedTuple):
    """A kind of state.

    write: adds a key through a host, and returns a dictionary with that key and its amount.
    read: returns all amounts that a host has.
    mixes: the sets of versions from which a history may choose.
    has_apply: whether every node executes the commands.
    """

    name: str
    machine: type
    write: Callable[..., Awaitable[dict[int, int]]]
    read: Callable[..., Awaitable[dict[int, int]]]
    mixes: tuple[tuple[Versions, ...], ...]
    has_apply: bool = False


_OF_SQL = (
    (OLD, NEW),
    (OLD, NEW_SQLITE),
    (OLD, PATCHED_SQLITE),
    (OLD, PATCHED_SQLITE, NEW),
    (OLD, NEW_PYTHON, NEW),
)
# The reference says that three different versions get no protection if every node executes the commands.
_ON_DISK = (OLD, NEW), (OLD, NEW_SQLITE), (OLD, NEW_PYTHON), (OLD, PATCHED_SQLITE)
_IN_MEMORY = (OLD, NEW), (OLD, NEW_SQLITE, NEW_PYTHON)

KINDS = (
    Kind("methods", Methods, _write_by_method, _read_by_method, _OF_SQL),
    Kind("connections", SqlDatabase, _write_by_connection, _read_by_connection, _OF_SQL),
    Kind("disk", OnDisk, _write_by_apply, _read_by_apply, _ON_DISK, has_apply=True),
    Kind("memory", InMemory, _write_by_apply, _read_by_apply, _IN_MEMORY, has_apply=True),
)


def __getattr__(name):
    """Return a new service of the kind with this name, as in `totora export --objects tests.versions.kinds:disk`."""
    for kind in KINDS:
        if kind.name == name:
            return Service(machine=kind.machine())
    raise AttributeError(name)
