"""Tests of users freeze the time and patch functions."""

import sys
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from unittest import mock

import pytest
import time_machine
from freezegun import freeze_time

from totora import Context, NotYet, RaftError, Service, Table, Transactional, command, query

pytestmark = pytest.mark.slow

THEN = datetime(2024, 1, 1, 12, tzinfo=UTC)


@dataclass
class Order:
    at: datetime
    days: list[date]
    cents: int


def price():
    return 1


@pytest.mark.parametrize("is_frozen_first", [True, False])
@pytest.mark.parametrize("has_uvloop", [False, True])
@pytest.mark.parametrize("freeze", [freeze_time, lambda at: time_machine.travel(at, tick=False)])
def test_frozen_time_is_stored_and_stops_no_timeout(freeze, has_uvloop, is_frozen_first, monkeypatch):
    class Shop(Transactional):
        orders: Table[int, Order]

        @command
        def order(self, at: datetime) -> datetime:
            Context(self).after(60, self.store, at)
            return datetime.now(UTC)

        @command
        def store(self, at: datetime) -> None:
            self.orders[1] = Order(datetime.now(UTC), [at.date(), datetime.now(UTC).date()], price())

        @query
        def first(self) -> Order:
            if not self.orders:
                raise NotYet("there is no order")
            return self.orders[1]

    if not has_uvloop:
        monkeypatch.setitem(sys.modules, "uvloop", None)
    service = Service(shop := Shop())
    with ExitStack() as stack, mock.patch(f"{__name__}.price", return_value=7):
        for block in [freeze(THEN), service.testing()][:: 1 if is_frozen_first else -1]:
            stack.enter_context(block)
        with mock.patch.object(shop, "order"):
            shop.order.wait()
        with pytest.raises(RaftError):
            shop.first.using(timeout_s=0.05).wait()
        assert shop.order.wait(datetime.now(UTC)) == THEN
        service.advance(61)
        assert shop.first.wait() == Order(THEN, [THEN.date()] * 2, 7)


class Watch(Transactional):
    @command
    def of_command(self) -> datetime:
        return Context(self).now

    @query
    def of_query(self) -> datetime:
        return Context(self).now


@pytest.mark.parametrize("method", ["of_command", "of_query"])
def test_next_call_has_the_time_that_a_test_has_set(method):
    """It is never earlier, because tests often choose midnight."""
    with Service(watch := Watch()).testing():
        for number in range(8):
            then = THEN + number * timedelta(days=999, seconds=0.3)
            with time_machine.travel(then, tick=False):
                assert then <= getattr(watch, method).wait() < then + timedelta(hours=1)
