"""Builds replicated objects with given attributes, and restores them from snapshots."""

from dataclasses import dataclass, make_dataclass
from functools import cached_property
from typing import NamedTuple, TypedDict, get_args

import msgspec
from pydantic import create_model

from totora import Replicated, command
from totora.machines import Buckets, Objects


def holder(name="Shop", **attributes):
    """An object with these attributes, each given as (annotation, value). A restart knows only the former."""

    def touch(self) -> None: ...

    body = {"__annotations__": {key: hint for key, (hint, _) in attributes.items()}, "touch": command(touch)}
    replica = type(name, (Replicated,), body | {"__module__": __name__})()
    for key, (_, value) in attributes.items():
        setattr(replica, key, value)
    return replica


def restart(*replicas):
    """The restored objects, followed by the losses."""
    capture = Objects(replicas).capture()
    parts = list(capture.parts())
    for part in parts:
        capture.verify(part)
    copies = [type(each)() for each in replicas]
    Objects(copies).restore(iter(parts))
    return *copies, capture.losses


def model(fields, name="Row"):
    return create_model(name, **{key: (hint, *default, ...)[:2] for key, hint, *default in fields})


RECORDS = {
    "model": model,
    "dataclass": lambda fields: make_dataclass("Row", fields),
    "frozen dataclass": lambda fields: make_dataclass("Row", fields, frozen=True, slots=True),
    "struct": lambda fields: msgspec.defstruct("Row", fields, rename="upper"),
    "array struct": lambda fields: msgspec.defstruct("Row", fields, array_like=True, frozen=True, tag=True),
    "named tuple": lambda fields: NamedTuple("Row", fields),
    "typed dict": lambda fields: TypedDict("Row", dict(fields)),
}


def in_record(make):
    def wrap(hint, value):
        row = make([("id", int), ("it", hint)])
        return list[row], [getattr(row, "model_construct", row)(id=1, it=value)]

    return wrap, lambda rows: rows[0]["it"] if isinstance(rows[0], dict) else rows[0].it


CONTAINERS = {
    "attribute": (lambda hint, value: (hint | None, value), lambda value: value),
    "list": (lambda hint, value: (list[hint | None], [None, value]), lambda value: value[1]),
    "dict": (lambda hint, value: (dict[int, list[hint]], {5: [], 3: [value]}), lambda value: value[3][0]),
    "tuple": (lambda hint, value: (tuple[tuple[int, hint], ...], ((1, value),)), lambda value: value[0][1]),
    "buckets": (lambda hint, value: (Buckets[hint], Buckets([("a", value)])), lambda value: value["a"]),
    **{name: in_record(make) for name, make in RECORDS.items()},
}
"""How to put a value into each kind of container, and how to get it again."""


@dataclass
class Booking:
    status: str = "held"

    @cached_property
    def loud(self):
        return self.status.upper()


@dataclass
class Paid(Booking):
    cents: int = 0


@dataclass
class Folder:
    parent: "Folder | None"
    children: "list[Folder]"


def only_command(commands):
    """The type of the calls of the only command in a union, apart from those that all groups of objects have."""
    (kind,) = (each for each in get_args(commands) if not each.__name__.startswith("("))
    return kind
