"""Programs whose plain classes become transactional ones, which old releases and this one run."""

ACCOUNTS = 20_000
"""With so many, the table has several parts in a snapshot."""


BANK = """
import sys
from dataclasses import dataclass
import totora
from totora import Node, Replicated, Settings, command, query

@dataclass
class Account:
    cents: int
    tags: set[str]

is_new = hasattr(totora, "Transactional")

class Bank(totora.Transactional if is_new else Replicated, **({"converted": 2} if is_new else {})):
    accounts: totora.Table[int, Account] if is_new else dict[int, Account]
    opened: int

    @command
    def open(self, count: int) -> None:
        for _ in range(count):
            self.opened += 1
            self.accounts[self.opened] = Account(self.opened, {"a" * 50, "b"})

    @query
    def total(self) -> int:
        return sum(each.cents for each in self.accounts.values())

settings = Settings(request_timeout_s=60, **({"hold": True} if is_new else {}))
with Node(1, {1: ("127.0.0.1", int(sys.argv[1]))}, objects=[bank := Bank()], data_dir="data", settings=settings) as node:
    bank.open.wait(int(sys.argv[2]))
    if is_new:
        node.wait(node.snapshot)
    print(bank.total.wait(), node.status().diverged)
"""


STOCK = """
import os, sys
import totora
from totora import Node, RaftError, Replicated, Settings, command, query

port, data, *words = sys.argv[1:]
is_new = "converted" in words

class Stock(totora.Transactional if is_new else Replicated, **({"converted": 2} if is_new else {})):
    count: int

    @command
    def add(self, count: int) -> None:
        self.count += count

    @query
    def left(self) -> int:
        return self.count

settings = Settings(request_timeout_s=60, hold="held" in words)
try:
    with Node(1, {1: ("127.0.0.1", int(port))}, objects=[stock := Stock()], data_dir=data, settings=settings):
        try:
            if "add" in words:
                stock.add.wait(2**63 if "much" in words else 1)
        except totora.InvalidRequest:
            print("refused")
        print(stock.left.wait(), flush=True)
        if "crash" in words:
            os._exit(0)
except RaftError as error:
    print(error)
"""
