"""Plain classes become transactional, with the data of releases 0.3.0 and 0.4.0."""

import pytest

from support.ports import free_addresses
from tests.released.release import data, python

pytestmark = pytest.mark.slow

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


@pytest.mark.parametrize("release", ["3016b68"])
def test_class_from_before_transactions_is_converted_during_a_hold(release, tmp_path):
    def total_after_opening(count):
        return python("bank.py", free_addresses(1)[1][1], count, cwd=tmp_path).splitlines()[-1]

    data(tmp_path, release, "plain_bank")
    (tmp_path / "bank.py").write_text(BANK)
    expected = f"{sum(range(ACCOUNTS + 2))} None"
    assert total_after_opening(1) == expected
    for checkpoint in tmp_path.glob("data/*.checkpoint"):  # So only the snapshot has the state.
        checkpoint.unlink()
    assert total_after_opening(0) == expected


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


@pytest.fixture
def stock(release, tmp_path):
    """Runs that program with a stored directory, in which a plain class has added 2**63."""
    data(tmp_path, release, "plain_stock")
    (tmp_path / "stock.py").write_text(STOCK)
    return lambda *words: python("stock.py", free_addresses(1)[1][1], *words, cwd=tmp_path)


@pytest.mark.parametrize("directory", ["converted", "held"])
@pytest.mark.parametrize("release", ["3341ce1"])
def test_command_that_a_conversion_has_refused_stays_failed(stock, directory):
    """The log has the version of the conversion, or a checkpoint follows the command."""
    assert stock(directory, "converted", "held").endswith(f"{2**63}\n")
    assert stock(directory, "converted").endswith(f"{2**63}\n")


@pytest.mark.parametrize("release", ["3341ce1"])
def test_write_survives_an_attempt_to_convert_it(stock):
    assert "cannot follow them" in stock("too large", "converted")
    assert stock("too large").endswith(f"{2**64}\n")
