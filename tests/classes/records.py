"""Each kind of record, and a way to store a value with one type and restore it with another."""

import dataclasses
from typing import NamedTuple, NotRequired, TypedDict

import msgspec

from tests.classes.holders import model
from totora import Replicated, command
from totora.machines import Objects


def named_tuple(fields):
    kind = NamedTuple("Row", [field[:2] for field in fields])
    kind._field_defaults = {field[0]: field[2] for field in fields if len(field) > 2}
    kind.__new__.__defaults__ = tuple(kind._field_defaults.values())
    return kind


def typed_dict(fields):
    return TypedDict("Row", {name: NotRequired[kind] if default else kind for name, kind, *default in fields})


def struct(fields, **options):
    return msgspec.defstruct("Row", fields, **options)


NAMED = {
    "dataclass": lambda fields: dataclasses.make_dataclass("Row", fields),
    "model": model,
    "struct": struct,
    "closed struct": lambda fields: struct(fields, forbid_unknown_fields=True),
    "typed dict": typed_dict,
}
RECORDS = NAMED | {"named tuple": named_tuple, "array": lambda fields: struct(fields, array_like=True)}


def holder(state=int, argument=int):
    class Holder(Replicated):
        value: state | None

        @command
        def put(self, value: argument) -> None: ...

    return Holder()


def in_state(former, now, value):
    old, new = holder(former), holder(now)
    old.value = value
    writer = Objects([old])
    writer.use_version(1)
    Objects([new]).restore(writer.snapshot())
    return new.value
