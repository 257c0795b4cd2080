"""Tables know the types of their keys and rows, and queues those of the jobs that commands put."""

from __future__ import annotations

from dataclasses import dataclass
from typing import assert_type

from totora import Table, TableView, Transactional, command, migration, query
from totora.objects import Queue


@dataclass
class Account:
    cents: int


mails = Queue(str)


class Ledger(Transactional, converted=2):
    accounts: Table[str, Account]
    by_owner: Table[tuple[str, int], None]

    @command
    def pay(self, name: str) -> None:
        self.accounts[name].cents -= 1
        self.accounts[name].euros = 1  # E: there is no such field
        self.accounts[5].cents = 1  # E: that is no text
        self.accounts[name] = 5  # E: that is no account
        self.accounts = {}  # E: a table cannot be replaced
        assert_type(mails.put.direct(name, delay_s=5), int)
        mails.put.direct(5)  # E: that is no text

    @query
    def some(self, owner: str) -> dict[str, Account]:
        assert_type(self.by_owner.prefix((owner,)), TableView[tuple[str, int], None])
        assert_type(next(reversed(self.accounts.range("a", "c").values())), Account)
        self.accounts.page(10, after=5)  # E: that is no text
        return self.accounts.page(10, after=owner)

    @migration(2, table="accounts")
    def double(self, name: str, account: Account) -> None:
        account.cents *= 2
