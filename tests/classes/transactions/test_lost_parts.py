"""No part of a job, an event, a timer's call, a row or a result vanishes silently."""

from dataclasses import dataclass
from datetime import datetime, timedelta, timezone

import pytest
from typing_extensions import TypedDict

from totora import (
    ConfigurationError,
    Context,
    Events,
    InvalidRequest,
    Replicated,
    Service,
    SqlDatabase,
    Table,
    Transactional,
    command,
    query,
)
from totora.objects import Queue

ZONED = datetime(2027, 1, 1, tzinfo=timezone(timedelta(hours=2)))


@dataclass
class Payment:
    cents: int
    currency = "EUR"


class Labels(TypedDict, extra_items=str):
    name: str


def in_yen():
    payment = Payment(900)
    payment.currency = "JPY"
    return payment


LOSSES = {
    "constant": (Payment, Payment(900), in_yen(), "currency is no field"),
    "key": (Labels, {"name": "a"}, {"name": "a", "colour": "red"}, "colour|another value"),
    "constant in a frozendict": (
        frozendict[str, Payment],
        frozendict(a=Payment(900)),
        frozendict(a=in_yen()),
        "currency is no field",
    ),
    "zone in a frozendict": (frozendict[str, datetime], frozendict(), frozendict(a=ZONED), "in UTC"),
}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*is no field:RuntimeWarning")
@pytest.mark.parametrize("loss", LOSSES)
def test_command_fails_if_its_value_would_lose_a_part(loss):
    hint, whole, lossy, reason = LOSSES[loss]

    class Bank(Transactional):
        rows: Table[str, hint]
        events = Events(hint)

        @command
        def take(self, value: hint) -> None: ...

        @command
        def send(self, way: str, is_whole: bool) -> None:
            value = whole if is_whole else lossy
            if way == "job":
                jobs.put.direct(value)
            elif way == "event":
                self.events.emit(value)
            elif way == "row":
                self.rows["a"] = value
            else:
                Context(self).after(600, self.take, value)

    bank, jobs = Bank(), Queue(hint, "jobs")
    with Service(bank, jobs).testing():
        for way in "job", "event", "timer", "row":
            bank.send.wait(way, True)
            with pytest.raises(InvalidRequest, match=reason):
                bank.send.wait(way, False)
        with pytest.raises(InvalidRequest, match=reason):
            jobs.put.wait(lossy)


@pytest.mark.slow
def test_command_that_every_node_executes_keeps_its_effect_and_reports_the_loss(caplog):
    class Things(Replicated):
        events = Events(Labels)

        @command
        def add(self) -> int:
            return self.events.emit({"name": "a", "colour": "red"})

    things = Things()
    with pytest.warns(RuntimeWarning, match="no field 'colour'"), Service(things).testing():
        assert things.add.wait() > 0
    assert "no field 'colour'" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("base", [SqlDatabase, Transactional])
def test_result_with_extra_items_is_refused(base):
    class Things(base):
        @command
        def write(self, extra: dict[str, str]) -> Labels:
            return {"name": "a", **extra}

        @query
        def read(self, extra: dict[str, str]) -> Labels:
            return {"name": "a", **extra}

    things = Things()
    with (Service(machine=things) if base is SqlDatabase else Service(things)).testing():
        for method in things.write, things.read:
            assert method.wait({}) == {"name": "a"}
            with pytest.raises(ConfigurationError, match="extra_items"):
                method.wait({"colour": "red"})


@dataclass
class Receipt:
    payments: list[Payment]
    label = ""

    def __post_init__(self):
        self.label = f"{len(self.payments)} payments"


@pytest.mark.slow
@pytest.mark.parametrize("base", [SqlDatabase, Transactional])
def test_result_is_refused_if_an_attribute_would_arrive_with_the_value_of_its_class(base):
    class Bank(base):
        @command
        def write(self, is_yen: bool) -> Receipt:
            return Receipt([in_yen() if is_yen else Payment(900)])

        @query
        def read(self, is_yen: bool) -> Receipt:
            return Receipt([in_yen() if is_yen else Payment(900)])

        @query
        def row(self) -> Payment:
            return {"cents": 900, "another column": 1}

    bank = Bank()
    with (Service(machine=bank) if base is SqlDatabase else Service(bank)).testing():
        for method in bank.write, bank.read:
            assert method.wait(False).label == "1 payments"
            with pytest.raises(ConfigurationError, match="currency is no field"):
                method.wait(True)
        assert bank.row.wait() == Payment(900)
