"""The same ledger as a plain class and as a transactional one, each also in a later version with a migration."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, Final

from support.waiting import HANG_S
from totora import Replicated, Service, Settings, Table, Transactional, command, migration, query

PLAIN: Final = "plain"
TRANSACTIONAL: Final = "transactional"
SETTINGS: Final = Settings(request_timeout_s=10 * HANG_S)
ROWS_PER_COMMAND: Final = 500


@dataclass
class Account:
    owner: str
    mail: str
    cents: int
    currency: str
    is_open: bool


def key_of(number: int) -> str:
    return f"account-{number:07}"


class Ledger(Replicated):
    """The methods of all ledgers."""

    record: ClassVar[Callable[..., Any]] = Account
    if TYPE_CHECKING:
        accounts: Any  # A dict or a Table, with the records of the subclass.

    @command
    def load(self, first: int, count: int) -> None:
        for number in range(first, first + count):
            self.accounts[key_of(number)] = type(self).record(
                owner=f"owner {number}",
                mail=f"{number}@example.org",
                cents=1_000,
                currency="EUR",
                is_open=True,
            )

    @command
    def transfer(self, source: str, target: str, cents: int) -> None:
        self.accounts[source].cents -= cents
        self.accounts[target].cents += cents

    @command
    def total_in_command(self) -> int:
        return int(sum(account.cents for account in self.accounts.values()))

    @query
    def total(self) -> int:
        return int(sum(account.cents for account in self.accounts.values()))

    @query
    def count_kept(self) -> int:
        """A scan that keeps all records at once, as one that sorts them does."""
        return len(list(self.accounts.values()))

    @query
    def size(self) -> int:
        return len(self.accounts)

    @query
    def currency(self, key: str) -> str:
        return str(self.accounts[key].currency)

    async def fill(self, rows: int) -> None:
        for first in range(0, rows, ROWS_PER_COMMAND):
            await self.load(first, min(ROWS_PER_COMMAND, rows - first))


class PlainLedger(Ledger):
    accounts: dict[str, Account]


class TransactionalLedger(Ledger, Transactional):
    accounts: Table[str, Account]


class MigratedPlainLedger(PlainLedger):
    @migration(2)
    def lower_currencies(self) -> None:
        for account in self.accounts.values():
            account.currency = account.currency.lower()


class MigratedTransactionalLedger(TransactionalLedger):
    @migration(2, table="accounts")
    def lower_currency(self, key: str, account: Account) -> None:
        account.currency = account.currency.lower()


CLASSES: Final[dict[str, type[Ledger]]] = {PLAIN: PlainLedger, TRANSACTIONAL: TransactionalLedger}
MIGRATED: Final[dict[str, type[Ledger]]] = {
    PLAIN: MigratedPlainLedger,
    TRANSACTIONAL: MigratedTransactionalLedger,
}


def __getattr__(name: str) -> Service:
    """The services that nodes run: `plain`, `plain_migrated`, the same for `transactional`, and `both`.

    They are created on demand, because a service that no node runs adds a check to each use of its classes' attributes.
    """
    kind = name.removesuffix("_migrated")
    if name == "both":
        return Service(*(ledger(kind) for kind, ledger in CLASSES.items()), settings=SETTINGS)
    if kind not in CLASSES:
        raise AttributeError(name)
    return Service((CLASSES if kind == name else MIGRATED)[kind](kind), settings=SETTINGS)
