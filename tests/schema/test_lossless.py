"""Values that would not arrive as they were given are refused, in words that name the place; all others pass."""

from __future__ import annotations

import datetime as dt
from dataclasses import dataclass, field
from typing import Any, Final
from zoneinfo import ZoneInfo

import msgspec
import pytest

from totora.errors import InvalidRequest
from totora.raft.wire.entries import EntryCodec


class Animal(msgspec.Struct):
    name: str


class Dog(Animal):
    breed: str = ""


class Pet(Animal):
    """A subclass that adds nothing."""


class Checked(msgspec.Struct):
    name: str

    def __post_init__(self) -> None:
        assert self.name


class CheckedMore(Checked):
    breed: str = ""


@dataclass
class Cat:
    name: str


@dataclass
class Siamese(Cat):
    color: str = ""


@dataclass
class Zoo:
    animals: list[Animal] = field(default_factory=list)
    by_name: dict[str, Animal] = field(default_factory=dict)


class Put(msgspec.Struct, tag="put"):
    animal: Animal


class PutMore(Put):
    """It has the tag of its base."""

    note: str = ""


class Delete(msgspec.Struct, tag="delete"):
    name: str


class Meeting(msgspec.Struct):
    at: dt.datetime | None = None
    every_day_at: dt.time | None = None


PARIS: Final = ZoneInfo("Europe/Paris")
LONDON: Final = ZoneInfo("Europe/London")
SUMMER: Final = dt.datetime(2026, 7, 1, 0, 30)  # noqa: DTZ001
COMMAND: Final[Any] = Put | Delete


@pytest.mark.slow
@pytest.mark.parametrize(
    ("entry_type", "entry", "message"),
    [
        (Animal, Dog("rex"), "it is of class Dog, and would arrive as Animal, without 'breed'"),
        (Checked, CheckedMore("rex"), "it is of class CheckedMore"),
        (Cat, Siamese("tom"), "it is of class Siamese, and would arrive as Cat, without 'color'"),
        (list[Animal], [Animal("a"), Dog("rex")], "`[1]` is of class Dog"),
        (Zoo, Zoo([Animal("tom"), Dog("rex")]), "`animals[1]` is of class Dog"),
        (Zoo, Zoo(by_name={"rex": Dog("rex")}), "`by_name['rex']` is of class Dog"),
        (COMMAND, Put(Dog("rex")), "`animal` is of class Dog"),
        (COMMAND, PutMore(Animal("rex")), "it is of class PutMore"),
        (Meeting, Meeting(SUMMER.replace(tzinfo=PARIS)), "`at` is in time zone Europe/Paris, and would arrive in UTC"),
        (Meeting, Meeting(dt.datetime(2026, 1, 1, tzinfo=LONDON)), "`at` is in time zone Europe/London"),
        (Meeting, Meeting(SUMMER.replace(tzinfo=dt.timezone(dt.timedelta(hours=2)))), "time zone UTC+02:00"),
        (Meeting, Meeting(every_day_at=dt.time(9, tzinfo=PARIS)), "would arrive without it"),
    ],
)  # fmt: skip
def test_lossy_values_are_rejected(entry_type: Any, entry: Any, message: str) -> None:
    with pytest.raises(InvalidRequest) as raised:
        EntryCodec(entry_type).encode(entry)
    assert message in str(raised.value)


@pytest.mark.parametrize(
    ("entry_type", "entry"),
    [
        (Animal, Pet("rex")),
        (Zoo, Zoo([Animal("tom"), Animal("rex")], {"a": Pet("a")})),
        (COMMAND, Put(Animal("rex"))),
        (Meeting, Meeting(SUMMER)),
        (Meeting, Meeting(SUMMER.replace(tzinfo=dt.UTC))),
        (Meeting, Meeting(SUMMER.replace(tzinfo=ZoneInfo("UTC")))),
        (Meeting, Meeting(every_day_at=dt.time(9, tzinfo=dt.timezone(dt.timedelta(hours=2))))),
        (Any, Dog("rex")),
    ],
)
def test_lossless_values_are_accepted(entry_type: Any, entry: Any) -> None:
    codec = EntryCodec[Any](entry_type)
    arrived = codec.decode(codec.encode(entry))
    assert msgspec.to_builtins(arrived) == msgspec.to_builtins(entry)
