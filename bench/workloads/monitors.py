"""One program in three forms: with two declared indexes, with the same indexes as second tables, and without them."""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import blake2b
from typing import Final
from uuid import UUID

from bench.workloads.ledgers import SETTINGS
from totora import Service, Table, Transactional, command, query

__all__ = ["CLASSES", "Check", "Monitor", "declared", "id_of", "name_of", "none", "tables"]

CHECKS_PER_ACCOUNT: Final = 50


@dataclass
class Check:
    id: UUID
    account: UUID
    name: str
    status: str = "new"
    pings: int = 0


def id_of(number: int) -> UUID:
    """It looks random, so rows do not arrive in the order of any table."""
    return UUID(bytes=blake2b(b"%d" % number, digest_size=16).digest())


def name_of(number: int) -> tuple[UUID, str]:
    """The account and the name of a check."""
    return id_of(-1 - number // CHECKS_PER_ACCOUNT), f"check-{number}"


class Monitor(Transactional):
    checks: Table[UUID, Check] = Table()

    def _add(self, check: Check) -> None:
        self.checks[check.id] = check

    def _set_status(self, check: Check, status: str) -> None:
        check.status = status

    def _find(self, account: UUID, name: str) -> Check:
        raise NotImplementedError

    @command
    def load(self, start: int, stop: int) -> None:
        for number in range(start, stop):
            self._add(Check(id_of(number), *name_of(number)))

    @command
    def add(self, check: Check) -> None:
        self._add(check)

    @command
    def set_status(self, id: UUID, status: str) -> None:
        self._set_status(self.checks[id], status)

    @command
    def ping(self, id: UUID) -> None:
        self.checks[id].pings += 1

    @command
    def find_all(self, names: list[tuple[UUID, str]]) -> int:
        return sum(self._find(account, name).name == name for account, name in names)

    @query
    def find(self, account: UUID, name: str) -> Check:
        return self._find(account, name)


class Declared(Monitor):
    checks: Table[UUID, Check] = Table()
    by_name = checks.unique(lambda c: (c.account, c.name))
    by_status = checks.index(lambda c: (c.account, c.status, c.name))

    def _find(self, account: UUID, name: str) -> Check:
        return self.by_name.where(account, name).one()


class Tables(Monitor):
    by_name: Table[tuple[UUID, str], UUID]
    by_status: Table[tuple[UUID, str, str], UUID]

    def _add(self, check: Check) -> None:
        if (check.account, check.name) in self.by_name:
            raise ValueError("the name is taken")
        self.checks[check.id] = check
        self.by_name[check.account, check.name] = check.id
        self.by_status[check.account, check.status, check.name] = check.id

    def _set_status(self, check: Check, status: str) -> None:
        del self.by_status[check.account, check.status, check.name]
        check.status = status
        self.by_status[check.account, status, check.name] = check.id

    def _find(self, account: UUID, name: str) -> Check:
        return self.checks[self.by_name[account, name]]


class Unindexed(Monitor):
    """For the memory and the start without indexes."""


CLASSES: Final[dict[str, type[Monitor]]] = {"none": Unindexed, "tables": Tables, "declared": Declared}

none: Final = Service(Unindexed("monitor"), settings=SETTINGS)
tables: Final = Service(Tables("monitor"), settings=SETTINGS)
declared: Final = Service(Declared("monitor"), settings=SETTINGS)
"""What the nodes run."""
