"""Transactional objects on a running node, through a `Service`."""

import asyncio
import logging
from dataclasses import dataclass
from itertools import islice

import pytest

from totora import (
    ConfigurationError,
    Context,
    Events,
    Service,
    Table,
    Transactional,
    command,
    not_yet,
    query,
    wake,
)
from totora.objects import Queue

pytestmark = pytest.mark.slow


@dataclass
class Account:
    cents: int


@dataclass
class Mail:
    to: str
    cents: int


class Ledger(Transactional):
    accounts: Table[str, Account]
    notes: list[str]
    transfers = Events(int)

    @command
    def open(self, name: str, cents: int) -> None:
        self.accounts[name] = Account(cents)

    @command
    def transfer(self, source: str, target: str, cents: int) -> None:
        self.accounts[source].cents -= cents
        mails.put.direct(Mail(target, cents))
        self.transfers.emit(cents)
        wake(self, target)
        self.accounts[target].cents += cents

    @command
    def transfer_later(self, source: str, target: str, cents: int) -> None:
        Context(self).after(60, self.transfer, source, target, cents)

    @command
    def note(self, text: str) -> None:
        self.notes.append(text)

    @query
    def page(self) -> dict[str, Account]:
        return self.accounts.page(10)

    @query
    def funded(self, name: str) -> int:
        if not self.accounts[name].cents:
            raise not_yet(self, "no money", key=name)
        return self.accounts[name].cents


ledger, mails = Ledger(), Queue(Mail, name="mails")
service = Service(ledger, mails)


@pytest.fixture(autouse=True)
def accounts():
    with service.testing():
        ledger.open.wait("ann", 100)
        ledger.open.wait("bob", 0)
        yield


def test_failed_transfer_leaves_no_job_and_no_event():
    for _ in range(2):
        with pytest.raises(KeyError, match="bbo"):
            ledger.transfer.using(key="first").wait("ann", "bbo", 10)
        ledger.transfer.using(key="second").wait("ann", "bob", 20)
    assert ledger.page.wait() == {"ann": Account(80), "bob": Account(20)}
    assert [event.value for event in islice(ledger.transfers.listen(0), 1)] == [20]
    with mails.take.wait() as task:
        assert (task.id, task.value) == (1, Mail("bob", 20))
    assert mails.try_take.wait() is None


def test_failed_timer_changes_nothing():
    ledger.transfer_later.wait("ann", "bbo", 10)
    ledger.transfer_later.wait("ann", "bob", 20)
    with pytest.warns(RuntimeWarning, match="raised KeyError"):
        service.advance(61)
    assert ledger.page.wait() == {"ann": Account(80), "bob": Account(20)}


def test_waiting_query_and_worker_are_woken():
    async def main():
        waiting = asyncio.gather(ledger.funded("bob"), mails.take())
        await ledger.page()
        await ledger.transfer("ann", "bob", 5)
        cents, task = await waiting
        await task.done()
        return cents, task.value

    assert asyncio.run(main()) == (5, Mail("bob", 5))


def test_only_the_log_changes_an_object_in_use():
    with pytest.raises(ConfigurationError, match=r"without \.direct"):
        ledger.open.direct("eve", 1)


def test_large_attribute_gets_a_warning_that_names_table(caplog):
    with caplog.at_level(logging.WARNING):
        ledger.note.wait("x" * 60_000)
        assert "Ledger.notes" not in caplog.text
        ledger.note.wait("x" * 6_000)
    assert "Ledger.notes" in caplog.text
    assert "Table" in caplog.text
