"""The states of a connection: idle, in a transaction, or closed."""

from dataclasses import dataclass
from typing import Literal, TypeAlias

from .transaction import Transaction


@dataclass(slots=True)
class InTransaction:
    """savepoints: their names, in lower case. None stands for BEGIN.

    transaction: it exists from the first statement on.
    doubt: why it cannot go on, if `transaction` does not know. Each use raises that until the rollback.
    """

    savepoints: list[bytes | None]
    transaction: Transaction | None = None
    doubt: Exception | None = None


State: TypeAlias = Literal["idle", "closed"] | InTransaction
