"""The ledgers with pydantic models. They have their own module, so that other measurements do not import pydantic."""

from __future__ import annotations

from typing import Final

from pydantic import BaseModel

from bench.workloads.ledgers import PLAIN, TRANSACTIONAL, Ledger
from totora import Table, Transactional


class Account(BaseModel):
    owner: str
    mail: str
    cents: int
    currency: str
    is_open: bool


class PlainLedger(Ledger):
    record = Account
    accounts: dict[str, Account]


class TransactionalLedger(Ledger, Transactional):
    record = Account
    accounts: Table[str, Account]


CLASSES: Final[dict[str, type[Ledger]]] = {PLAIN: PlainLedger, TRANSACTIONAL: TransactionalLedger}
