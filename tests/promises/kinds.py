"""The same program for every kind of state.

The command `add(amount)` adds `price(amount)` to a total, and returns the total if `amount` is not 0.
The query `total(minimum)` returns `checked(total, minimum)`.
Through these two functions, a test makes the program slow or wrong.
"""

from typing import NamedTuple

HEAD = """
import sqlite3
from totora import NotYet, SqliteMachine, Transactional, command, migration, query
from totora.sqlite import SqlDatabase
from tests.promises.site import on_call

def price(amount):
    if amount < 0:
        raise ValueError("negative amount")
    return amount * {rate} + on_call(amount)

def checked(total, minimum):
    on_call("query")
    if minimum < 0:
        raise ValueError("negative minimum")
    if total < minimum:
        raise NotYet("the total is lower")
    return total
"""


class Kind(NamedTuple):
    """source: defines the class `Account`.

    has_methods: callers use the methods of an instance, and not `apply` and `query`.
    has_connections: callers send SQL, and own the schema.
    runs_at_leader: only the leader executes a command.
    bad_migration: further lines of the class, with a migration that fails once something was added.
    migration: the same with one that succeeds, and keeps the total.
    """

    source: str
    has_methods: bool = False
    has_connections: bool = False
    runs_at_leader: bool = False
    bad_migration: str = ""
    migration: str = ""


MEMORY = """
class Account:
    cents = 0

    def apply(self, amount: int) -> int:
        self.cents += price(amount)
        return self.cents if amount else 0

    def query(self, minimum: int) -> int:
        return checked(self.cents, minimum)

    def snapshot(self):
        return iter([b"%d" % self.cents])

    def restore(self, parts):
        self.cents = int(b"".join(parts))
"""

VARYING_SNAPSHOTS = """
    def snapshot(self):
        return iter([b"%d %d" % (self.cents, id(self))])

    def restore(self, parts):
        self.cents = int(b"".join(parts).split()[0])
"""
"""Further lines for `MEMORY`. Equal states then have different snapshots, as with a pickled set."""

SKIP_NUMBERS = """
    def skip_numbers(self, next_number: int) -> None:
        self.cents = max(self.cents, next_number)
"""

STORED = """
class Account:
    is_storage_failure = None
    snapshot_is_copy = True

    def open(self, directory):
        self.db = sqlite3.connect(directory / "account.db", isolation_level=None)
        self.db.executescript("PRAGMA synchronous = OFF; CREATE TABLE IF NOT EXISTS account (id PRIMARY KEY, at, cents)")

    def close(self):
        self.db.close()

    def read(self):
        return self.db.execute("SELECT at, cents FROM account").fetchone() or (0, 0)

    def write(self, index, cents):
        self.db.execute("REPLACE INTO account VALUES (1, ?, ?)", (index, cents))

    def applied_index(self) -> int:
        return self.read()[0]

    def apply(self, amount: int, index: int) -> int:
        self.write(index, self.read()[1] + price(amount))
        return self.read()[1] if amount else 0

    def query(self, minimum: int) -> int:
        return checked(self.read()[1], minimum)

    def snapshot(self):
        return iter([b"%d %d" % self.read()])

    def restore(self, parts):
        self.write(*map(int, b"".join(parts).split()))

    def content(self):
        return iter([("cents", b"%d" % self.read()[1])])
"""

SQLITE = """
class Account(SqliteMachine):
    tables = "CREATE TABLE payments (cents INTEGER NOT NULL)"

    def read(self):
        return self.db.execute("SELECT coalesce(sum(cents), 0) FROM payments").fetchone()[0]

    def apply(self, amount: int) -> int:
        self.db.execute("INSERT INTO payments (cents) VALUES (?)", (price(amount),))
        return self.read() if amount else 0

    def query(self, minimum: int) -> int:
        return checked(self.read(), minimum)
"""

METHODS = """
class Account(SqliteMachine):
    tables = "CREATE TABLE payments (cents INTEGER NOT NULL)"

    def read(self):
        return self.db.execute("SELECT coalesce(sum(cents), 0) FROM payments").fetchone()[0]

    @command
    def add(self, amount: int) -> int:
        self.db.execute("INSERT INTO payments (cents) VALUES (?)", (price(amount),))
        return self.read() if amount else 0

    @query
    def total(self, minimum: int) -> int:
        return checked(self.read(), minimum)
"""

CONNECTIONS = """
class Account(SqlDatabase):
    pass
"""
"""Its callers have the program: see `SqlCaller`."""

SQLITE_MIGRATION = """
    migrations = {2: "UPDATE payments SET cents = 0; UPDATE payments SET cents = NULL"}
"""

CLASSES = """
class Account(Transactional):
    cents: int = 0

    @command
    def add(self, amount: int) -> int:
        self.cents += price(amount)
        return self.cents if amount else 0

    @query
    def total(self, minimum: int) -> int:
        return checked(self.cents, minimum)
"""

CLASSES_MIGRATION = """
    @migration(2)
    def clear(self) -> None:
        former, self.cents = self.cents, 0
        if former:
            raise ValueError("cents is not empty")
"""

SQLITE_ADDITION = """
    migrations = {2: "ALTER TABLE payments ADD COLUMN note"}
"""

CLASSES_ADDITION = """
    @migration(2)
    def convert(self) -> None:
        self.cents = int(self.cents)
"""

KINDS = {
    "memory": Kind(MEMORY),
    "stored": Kind(STORED),
    "sqlite": Kind(SQLITE, bad_migration=SQLITE_MIGRATION, migration=SQLITE_ADDITION),
    "methods": Kind(
        METHODS,
        has_methods=True,
        runs_at_leader=True,
        bad_migration=SQLITE_MIGRATION,
        migration=SQLITE_ADDITION,
    ),
    "connections": Kind(CONNECTIONS, has_methods=True, has_connections=True, runs_at_leader=True),
    "classes": Kind(
        CLASSES,
        has_methods=True,
        runs_at_leader=True,
        bad_migration=CLASSES_MIGRATION,
        migration=CLASSES_ADDITION,
    ),
}
