"""The states of a connection: idle, in a transaction, or closed."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import TypeAlias

from .transaction import Transaction


class NoTransaction(StrEnum):
    IDLE = "idle"
    CLOSED = "closed"


@dataclass(slots=True)
class InTransaction:
    """The state from BEGIN to the rollback or the successful commit.

    savepoints: their names, in lower case. None stands for BEGIN.
    transaction: it exists from the first statement on.
    doubt: why it cannot go on, if `transaction` does not know. Each use raises that until the rollback.
    """

    savepoints: list[bytes | None]
    transaction: Transaction | None = None
    doubt: Exception | None = None

    def __str__(self) -> str:
        # A running statement sets `doubt` too, so a transaction is asked itself.
        has_failed = self.doubt is not None if self.transaction is None else self.transaction.has_failed
        return "in a failed transaction" if has_failed else "in a transaction"


State: TypeAlias = NoTransaction | InTransaction
