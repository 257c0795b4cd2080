"""Declared additions and renamed fields in encoded entries."""

import enum
from dataclasses import dataclass

import msgspec
import pytest

from tests.schema.schema_types import EVERYTHING
from totora import ConfigurationError, VersionTooNew, evolved
from totora.raft.wire.entries import EntryCodec
from totora.schema.compatibility import difference
from totora.schema.schema_reader import schema_of


@evolved(added={"DELETE": 2})
class Right(enum.Flag):
    READ = 1
    DELETE = 2


class Cash(msgspec.Struct, tag=True): ...


@evolved(since=3)
class Card(msgspec.Struct, tag=True): ...


@evolved(renamed={"number": "id"})
@dataclass(frozen=True)
class Key:
    number: int


@evolved(added={"tip": 2, "tags": 3})
class Order(msgspec.Struct, array_like=True):
    rights: dict[Key, Right]
    payment: Cash | Card = msgspec.field(default_factory=Cash)
    parts: "list[Order]" = []
    tip: float = 0
    tags: list[str] = msgspec.field(default_factory=lambda: ["new"])


@pytest.mark.parametrize(
    ("order", "version"),
    [
        (Order({Key(1): Right.READ}, tip=0.0), 1),
        (Order({Key(1): Right.READ | Right.DELETE}), 2),
        (Order({}, parts=[Order({}, tip=1.5)]), 2),
        (Order({}, Card()), 3),
        (Order({}, tags=[]), 3),
    ],
)
def test_entry_needs_the_version_of_what_it_uses(order, version):
    codec = EntryCodec(Order, version=3)
    for earlier in range(1, version):
        codec.in_force(earlier)
        with pytest.raises(VersionTooNew):
            codec.encode(order)
    codec.in_force(version)
    assert codec.of_version(version).decode(codec.encode(order)) == order


def test_early_additions_are_read_as_by_the_old_program():
    codec = EntryCodec(Order, version=3)
    codec.in_force(3)
    reader = codec.of_version(1)
    assert reader.decode(codec.encode(Order({}, tip=2.0))) == Order({})
    for order in Order({}, Card()), Order({Key(1): Right.DELETE}):
        with pytest.raises(ValueError, match="is not in force"):
            reader.decode(codec.encode(order))
    assert EntryCodec(Key).decode(msgspec.msgpack.encode({"id": 1, "number": 2})) == Key(1)


def test_truncated_entry_is_a_value_error():
    codec = EntryCodec(Order)
    entry = codec.encode(Order({Key(1): Right.READ}, tip=1.0))
    for size in range(len(entry)):
        with pytest.raises(ValueError, match="truncated"):
            codec.decode(entry[:size])


@pytest.mark.parametrize(
    ("declaration", "error"),
    [
        ({"added": {"d": 2}}, "has no 'd'"),
        ({"added": {"a": 2}}, "constant default"),
        ({"added": {"b": 2}}, "move it to the end"),
        ({"added": {"c": 1}}, "integer from 2"),
        ({"renamed": {"b": "c"}}, "choose another name"),
        ({"removed": {"c": 2}}, "choose another name"),
    ],
)
def test_wrong_declaration_is_refused(declaration, error):
    row = msgspec.defstruct("Row", [("a", int), ("b", int, 0), ("c", int, 0)], array_like=True)
    with pytest.raises(ConfigurationError, match=error):
        EntryCodec(evolved(**declaration)(row))


def test_unchanged_type_fits_its_schema_of_23565f5():
    pairs = tuple(
        msgspec.defstruct("Pair", [(name, int) for name in names], array_like=True) for names in ("xy", "yx")
    )
    for kind in *EVERYTHING.values(), tuple[pairs]:
        assert difference(schema_of(kind).wire, schema_of(kind)) is None
