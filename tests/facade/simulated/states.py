"""A small program for each kind of state, with a correct command and a correct query."""

from collections.abc import Callable
from typing import Any, NamedTuple, get_args

from tests.state.stored.ledgers import SavedLedger
from totora import Replicated, SqliteMachine, Transactional, command, query
from totora.etcd.store import Store
from totora.etcd.wire import kv
from totora.etcd.wire.protobuf import encode
from totora.machines import Objects
from totora.objects import Counter
from totora.sqlite import SqlDatabase
from totora.sqlite.connections.statements import Sql
from totora.state.machine.signature import signature_of


class InMemory:
    total = 0

    def apply(self, amount: int) -> None:
        self.total += amount

    def query(self, _: None) -> int:
        return self.total

    def snapshot(self):
        return iter([b"%d" % self.total])

    def restore(self, parts):
        self.total = int(b"".join(parts))


class InSqlite(SqliteMachine):
    tables = "CREATE TABLE amounts (amount)"

    def apply(self, amount: int) -> None:
        self.db.execute("INSERT INTO amounts VALUES (?)", (amount,))

    def query(self, _: None) -> int:
        return self.db.execute("SELECT count(*) FROM amounts").fetchone()[0]


class WithMethods(SqliteMachine):
    tables = "CREATE TABLE amounts (amount)"

    @command
    def add(self, amount: int) -> None:
        self.db.execute("INSERT INTO amounts VALUES (?)", (amount,))

    @query
    def get(self) -> int:
        return self.db.execute("SELECT count(*) FROM amounts").fetchone()[0]


class TransactionalTotal(Transactional):
    total: int = 0

    @command
    def add(self, amount: int) -> None:
        self.total += amount

    @query
    def get(self) -> int:
        return self.total


class PlainTotal(Replicated):
    total: int = 0

    @command
    def add(self, amount: int) -> None:
        self.total += amount

    @query
    def get(self) -> int:
        return self.total


class State(NamedTuple):
    """make: returns a new machine, or None for a plain log.

    command, query: the value itself. For a class with methods, the name of a method and its arguments.
    """

    make: Callable[[], Any]
    command: Any = 1
    query: Any = None

    def messages(self, machine):
        """Return the command and the query as `apply` and `query` take them."""
        if not isinstance(self.command, tuple):
            return self.command, self.query
        signature = signature_of(machine)
        return _message(signature.command, *self.command), _message(signature.query, *self.query)


def _message(union, method, *arguments):
    kinds = get_args(union) or (union,)
    # The names of totora's own calls begin with a parenthesis.
    (kind,) = (each for each in kinds if each.__name__.endswith(f".{method}") and each.__name__[0] != "(")
    return kind(*arguments)


STATES = {
    "log": State(lambda: None),
    "memory": State(InMemory),
    "stored": State(SavedLedger, "a"),
    "sqlite": State(InSqlite),
    "methods": State(WithMethods, ("add", 1), ("get",)),
    "connections": State(SqlDatabase, ("transact_sql", b"id", False), ("read_sql", Sql("SELECT 1", [[]]))),
    "classes": State(lambda: Objects([TransactionalTotal()]), ("add", 1), ("get",)),
    "plain classes": State(lambda: Objects([PlainTotal()]), ("add", 1), ("get",)),
    "ready-made": State(lambda: Objects([Counter()]), ("add", 1), ("get",)),
    "etcd": State(
        lambda: Objects([Store()]),
        ("put", encode(kv.PutRequest(key=b"a"))),
        ("range", encode(kv.RangeRequest(key=b"a"))),
    ),
}
