"""A program with a small command, and one that reads many rows. Earlier releases can run it too."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from bench.workloads.ledgers import SETTINGS
from totora import Service, Table, Transactional, command

ROWS: Final = 1_000
READ_ROWS: Final = 100


@dataclass
class Account:
    owner: str
    cents: int


class Sums(Transactional):
    counts: Table[int, int]
    accounts: Table[int, Account]

    @command
    def fill(self) -> None:
        self.accounts.update((id, Account(f"owner {id}", 1_000)) for id in range(ROWS + READ_ROWS))

    @command
    def add(self, key: int) -> int:
        self.counts[key] = count = self.counts.get(key, 0) + 1
        return count

    @command
    def add_range(self, first: int) -> None:
        accounts = self.accounts.range(first, first + READ_ROWS).values()
        self.counts[first] = self.counts.get(first, 0) + sum(each.cents for each in accounts)


sums: Final = Sums()
service: Final = Service(sums, settings=SETTINGS)
