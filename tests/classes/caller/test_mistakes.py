"""The warnings of `service.testing()` about commands that use clocks or random numbers, or raise after a change."""

import logging
import os
import random
import secrets
import subprocess
import sys
import threading
import time
import uuid
import warnings
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from functools import partial
from time import time as seconds
from typing import Final
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from support.waiting import HANG_S
from totora import Context, Events, Replicated, Service, Settings, Transactional, command, query
from totora.classes.node.user_code import mistakes
from totora.machines import Buckets

pytestmark = pytest.mark.slow

now = datetime.now
utc_now = partial(datetime.now, UTC)


@dataclass
class Row:
    at: float = field(default_factory=time.time)


@dataclass
class Named:
    id: UUID = field(default_factory=uuid4)


class Struct(msgspec.Struct):
    id: UUID = msgspec.field(default_factory=uuid4)


class Model(pydantic.BaseModel):
    at: datetime = pydantic.Field(default_factory=datetime.now)


class ModelWithId(pydantic.BaseModel):
    id: UUID = pydantic.Field(default_factory=uuid4)


@dataclass
class Ring:
    count: int = 0
    next: "Ring | None" = None


class Clocks:
    plain = time.time
    static = staticmethod(time.monotonic)


class Lazy:
    """Like Django's `settings`, which the search for the functions must not load."""

    @property
    def __class__(self):
        assert sys._getframe(1).f_globals["__name__"] != "totora.state.determinism.interception"
        return Lazy


LAZY = Lazy()


class Stamping(logging.Handler):
    def emit(self, record):
        record.stamp = datetime.now(UTC), uuid4()


def log():
    logger = logging.Logger("shop")  # noqa: LOG001
    logger.addHandler(Stamping())
    logger.warning("sold")


def in_thread():
    thread = threading.Thread(target=lambda: (time.time(), uuid4()))
    thread.start()
    thread.join(HANG_S)


def helper():
    return uuid.uuid4()


def seeded_later(how, argument):
    generator = random.Random()
    getattr(generator, how)(argument)
    assert generator.choice(range(100)) == random.Random(7).choice(range(100))
    assert vars(generator) == vars(random.Random(7))


WRONG = {
    "module": ("time.time", lambda _: time.time()),
    "alias": ("time.time", lambda _: seconds()),
    "method": ("datetime.datetime.now", lambda _: datetime.now(UTC)),
    "method alias": ("datetime.datetime.now", lambda _: now(UTC)),
    "partial": ("datetime.datetime.now", lambda _: utc_now()),
    "date": ("datetime.date.today", lambda _: date.today()),  # noqa: DTZ011
    "uuid": ("uuid.uuid4", lambda _: uuid4()),
    "random": ("random.choice", lambda _: random.choice("ab")),
    "no seed": ("random.Random", lambda _: random.Random().random()),
    "no seed for bits": ("random.Random", lambda _: random.Random().choice("ab")),
    "no seed for a copy": ("random.Random", lambda _: random.Random().getstate()),
    "late seed": ("random.Random", lambda _: ((one := random.Random()).random(), one.seed(7))),
    "seed taken back": ("random.Random", lambda _: ((one := random.Random(7)).seed(), one.random())),
    "secrets": ("secrets.token_hex", lambda _: secrets.token_hex()),
    "urandom": ("os.urandom", lambda _: os.urandom(1)),
    "dataclass": ("time.time", lambda _: Row()),
    "dataclass with ID": ("uuid.uuid4", lambda _: Named()),
    "struct": ("os.urandom", lambda _: Struct()),
    "model": ("datetime.datetime.now", lambda _: Model()),
    "model with ID": ("os.urandom", lambda _: ModelWithId.model_validate({})),
    "class attribute": ("time.time", lambda _: Clocks().plain()),
    "static method": ("time.monotonic", lambda _: Clocks.static()),
    "own attribute": ("time.time", lambda self: self.clock()),
}
GIVEN = datetime(2020, 1, 1, tzinfo=UTC)
RIGHT = {
    "context": lambda self: (Context(self).now, Context(self).uuid(), Context(self).random.choice("ab")),
    "seed": lambda _: random.Random(7).random(),
    "later seed": lambda _: seeded_later("seed", 7),
    "later state": lambda _: seeded_later("setstate", random.Random(7).getstate()),
    "given time": lambda _: (time.gmtime(0), Row(1), Struct(UUID(int=1)), Model(at=GIVEN)),
    "logging": lambda _: log(),
    "thread": lambda _: in_thread(),
    "import": lambda _: exec("import uuid\nID = (lambda: uuid.uuid4())()", {}),  # noqa: S102
}
ACTIONS = {name: each for name, (_, each) in WRONG.items()} | RIGHT | {"helper": lambda _: helper()}


class Seats(Replicated):
    owners: dict[str, list[str]]
    large: Buckets[int]
    rings: list[Ring]
    sold = Events(str)

    def prepare(self):
        self.clock = time.time

    @command
    def act(self, name: str) -> int:
        ACTIONS[name](self)
        return 1

    @command
    def add(self, seat: str, owner: str) -> None:
        self.owners.setdefault(seat, []).append(owner)
        self.rings.append(ring := Ring())
        ring.next = ring

    @command
    def fail(self, how: str) -> None:
        if how == "nested":
            self.owners["A"].append("eve")
        elif how == "buckets":
            self.large["A"] = 1
        elif how == "event":
            self.sold.emit("A")
        elif how == "timer":
            Context(self).after(600, self.act, "seed")
        elif how == "cycle":
            self.rings[0].count += 1
        elif how == "link":
            self.rings[0].next = self.rings[1]
        elif how == "undone":
            self.owners["A"] = self.owners.pop("A")
        raise LookupError(how)

    @command
    def later(self, name: str) -> None:
        Context(self).after(600, self.act, name)

    @query
    def clock_time(self) -> float:
        return time.time()


@pytest.fixture
def seats():
    seats = Seats()
    with Service(seats, settings=Settings(request_timeout_s=HANG_S)).testing():
        yield seats


def warned(call, *arguments):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        call.wait(*arguments)
    return caught


@pytest.fixture(autouse=True)
def _check_every_call(monkeypatch):
    monkeypatch.setattr(mistakes, "BUDGET_S", HANG_S)


@pytest.mark.parametrize("name", WRONG)
def test_clock_or_random_number_is_reported_once_with_its_line(seats, name):
    what, action = WRONG[name]
    (warning,) = warned(seats.act, name)
    assert (warning.filename, warning.lineno) == (__file__, action.__code__.co_firstlineno)
    assert str(warning.message).startswith(f"Seats.act calls {what}(), ")
    assert ("ctx.now" if "time" in what else "ctx.uuid() or ctx.random") in str(warning.message)
    assert not warned(seats.act, name)


def test_line_of_a_helper_is_reported(seats):
    (warning,) = warned(seats.act, "helper")
    assert warning.lineno == helper.__code__.co_firstlineno + 1


def test_generator_is_reported_when_a_later_command_uses_it(seats, monkeypatch):
    kept = []
    monkeypatch.setitem(ACTIONS, "create", lambda _: kept.append(random.Random()))
    monkeypatch.setitem(ACTIONS, "draw", lambda _: kept[0].random())
    assert not warned(seats.act, "create")
    (warning,) = warned(seats.act, "draw")
    assert warning.lineno == ACTIONS["create"].__code__.co_firstlineno


@pytest.mark.parametrize("name", RIGHT)
def test_no_false_alarm(seats, name):
    assert not warned(seats.act, name)
    assert not warned(seats.clock_time)


def test_functions_are_replaced_only_during_a_command(seats):
    def held():
        return [time.time, seconds, now, vars(datetime)["now"], vars(Model).get("__init__")]

    before = held()
    assert warned(seats.act, "struct")
    assert all(one is other for one, other in zip(before, held(), strict=True))


@pytest.mark.parametrize(
    ("how", "changed"),
    [
        ("nested", "Seats.owners"),
        ("buckets", "Seats.large"),
        ("event", "Seats.sold"),
        ("timer", "the timers"),
        ("cycle", "Seats.rings"),
        ("link", "Seats.rings"),
        ("undone", None),
        ("first", None),
    ],
)
def test_exception_after_a_change_is_reported(seats, how, changed):
    seats.add.wait("A", "ann")
    seats.add.wait("B", "bob")
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        with pytest.raises(LookupError):
            seats.fail.wait(how)
    assert len(caught) == bool(changed)
    for warning in caught:
        assert f"Seats.fail changes {changed} and then raises LookupError" in str(warning.message)
        assert warning.lineno == Seats.fail.function.__code__.co_firstlineno + 16


def test_error_filter_fails_the_block_and_not_the_command():
    seats, results = Seats(), []
    with (
        pytest.raises(RuntimeWarning, match=r"test_mistakes\.py:\d+: Seats\.act calls uuid"),
        Service(seats, settings=Settings(request_timeout_s=HANG_S)).testing(),
    ):
        results.append(seats.act.wait("uuid"))
    assert results == [1]


def test_command_of_a_timer_is_checked():
    service = Service(seats := Seats(), settings=Settings(request_timeout_s=HANG_S))
    with service.testing():
        seats.later.wait("uuid")
        with pytest.warns(RuntimeWarning, match=r"Seats\.act calls uuid"):
            service.advance(600)


def test_only_the_first_calls_of_each_command_are_checked_beyond_the_budget(seats, monkeypatch):
    monkeypatch.setattr(mistakes, "BUDGET_S", 0)
    for _ in range(mistakes.FIRST_CALLS):
        seats.add.wait("A", "ann")
    assert warned(seats.act, "uuid")
    for _ in range(mistakes.FIRST_CALLS):
        seats.act.wait("seed")
    assert not warned(seats.act, "module")


def test_production_does_not_load_the_checks():
    code = "import sys, totora.cli.commands.run; sys.exit('totora.state.determinism.interception' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True, timeout=HANG_S)


class Waiting(Replicated):
    names: list[str] = ["b", "a"]  # noqa: RUF012

    @command
    def add(self, name: str) -> None:
        self.names.append(name)

    @query
    def first(self, in_place: bool) -> str:
        if in_place:
            self.names.sort()
        return min(self.names)


class Caching(Transactional):
    count: int
    cache: Final[dict[int, int]]

    def __init__(self):
        super().__init__()
        self.cache, self.waiting = {}, Waiting()

    @command
    def add(self, mistake: str) -> None:
        self.count += 1
        if mistake == "cache":
            self.cache[self.count] = 1
        elif mistake == "plain":
            self.waiting.names.clear()
        raise LookupError


def test_query_that_changes_a_plain_object_names_transactional():
    waiting = Waiting()
    with Service(waiting).testing():
        assert waiting.first.wait(False) == "a"
        with pytest.warns(
            RuntimeWarning, match=r"query Waiting\.first changes Waiting\.names.*Transactional"
        ):
            waiting.first.wait(True)


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        ("cache", r"changes Caching\.cache, which is not stored"),
        ("plain", r"changes Waiting\.names and then.*Transactional"),
    ],
)
def test_transactional_command_is_warned_only_about_what_it_cannot_undo(mistake, message):
    caching = Caching()
    with Service(caching, caching.waiting).testing():
        with pytest.raises(LookupError):
            caching.add.wait("")
        with pytest.warns(RuntimeWarning, match=message), pytest.raises(LookupError):
            caching.add.wait(mistake)
