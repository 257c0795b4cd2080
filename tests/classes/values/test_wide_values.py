"""Snapshots keep the integers and texts that MessagePack lacks, in every place of a plain class."""

from bisect import bisect_left
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from enum import IntEnum
from functools import partial, reduce
from typing import Any, Literal, NamedTuple, TypedDict

import msgspec
import pydantic
import pytest

from tests.classes.holders import RECORDS, holder, restart
from totora import ConfigurationError, Replicated, SnapshotFailed, Table, Transactional, command, evolved
from totora.classes.values.attributes import PART, state_of
from totora.machines import Buckets, Objects

VALUES = {
    "large": 2**64,
    "small": -(2**63) - 1,
    "without digits": -(10**5_000),
    "surrogate": "a\ud83d",
    "halves of a pair": "\ud83d\udc4d",
}

LOOK_ALIKE = b"\xc7\x14\xfftotora wide value i\x01"
"""Bytes of a user that are the encoding of a wide value."""


@evolved(renamed={"value": "former"})
@dataclass(frozen=True)
class Checked:
    value: int | str
    is_int: bool = False

    def __post_init__(self):
        object.__setattr__(self, "is_int", type(self.value) is int)


class Packed(msgspec.Struct, array_like=True, tag=True, frozen=True):
    value: int | str


class Pair(NamedTuple):
    value: int | str
    other: int = 0


class Fields(TypedDict):
    value: int | str


class Model(pydantic.BaseModel):
    value: int | str
    other: int = 0


@dataclass
class Loop:
    value: int | str
    next: "dict[int | str, Loop]" = field(default_factory=dict)

    __hash__ = None

    def __eq__(self, other):
        return (self.value, [*self.next]) == (other.value, [*other.next])


def loop(value):
    found = Loop(value)
    found.next = {value: found, 1: found, "a": found}
    return found


PLACES = {
    "attribute": (int | str | None, lambda value: value),
    "list": (list[int | str], lambda value: [1, value, "a"]),
    "long list": (list[int | str], lambda value: [*range(40_000), value]),
    "key": (dict[int | str, int], lambda value: {value: 1, "a": 2}),
    "member": (set[tuple[int | str, int]], lambda value: {(value, 1), (value, 2)}),
    "set in a key": (dict[frozenset[int | str], int], lambda value: {frozenset([value, 1]): 1}),
    "record in a key": (dict[Checked, Packed], lambda value: {Checked(value): Packed(value)}),
    "tuple": (Pair | None, Pair),
    "typed dictionary": (list[Fields], lambda value: [{"value": value}]),
    "model": (list[Model], lambda value: [Model.model_construct(value=value)]),
    "untyped": (dict[Any, Any], lambda value: {value: [(value, 1.0)], (value,): None}),
    "cycle": (Loop | None, loop),
    "buckets": (Buckets[int | str], lambda value: Buckets([("a", value)])),
}


def holding(place, value):
    hint, make = PLACES[place]
    return holder(value=(hint, make(value)))


@pytest.mark.slow
@pytest.mark.parametrize("value", VALUES)
@pytest.mark.parametrize("place", PLACES)
def test_value_is_restored_and_compared(place, value):
    replica = holding(place, VALUES[value])
    capture = Objects([replica]).capture().verify_all()
    restored, losses = restart(replica)
    assert losses == []
    is_equal = restored.value == replica.value  # Some have no `repr`.
    assert is_equal
    assert Objects([restored]).checksums() == capture.checksums
    assert Objects([holding(place, VALUES[value] * 2)]).checksums() != capture.checksums


class Level(IntEnum):
    LOW = 1


OTHER_FIELDS = {
    "enum or float": (float | Level, Level.LOW),
    "enum or decimal": (Decimal | Level, Level.LOW),
    "integer in place of a float": (Decimal | float, 1),
    "URL": (pydantic.HttpUrl | None, pydantic.HttpUrl("https://example.org/a")),
    "URL in a tuple": (tuple[pydantic.HttpUrl, int], (pydantic.HttpUrl("https://example.org/a"), 2**64)),
    "secret": (pydantic.SecretStr, pydantic.SecretStr("a")),
    "wide secret": (pydantic.SecretStr, pydantic.SecretStr("\ud83d")),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", OTHER_FIELDS)
def test_other_field_of_its_record_is_restored(name):
    hint, value = OTHER_FIELDS[name]
    for kind in ["model"] if "pydantic" in repr(hint) else RECORDS:
        row = RECORDS[kind]([("id", int), ("it", hint)])
        rows = [getattr(row, "model_construct", row)(id=2**64, it=value)]
        restored, losses = restart(holder(value=(list[row], rows)))
        assert (restored.value, repr(restored.value), losses) == (rows, repr(rows), [])


@pytest.mark.slow
@pytest.mark.parametrize("kind", RECORDS)
def test_large_field_with_it_is_encoded_in_steps(kind):
    row = RECORDS[kind]([("items", list[int])])

    def steps(count):
        value = getattr(row, "model_construct", row)(items=[2**64] * count)
        (attribute,) = state_of(type(holder(value=(row | None, None)))).attributes.values()
        return len(list(attribute.part("Shop", value, sort_sets=False)))

    assert steps(8_000) >= steps(1) + 4


def nested(depth, inner):
    return reduce(lambda value, _: [value], range(depth), inner)


def below(frames, function):
    return below(frames - 1, function) if frames else function()


@pytest.mark.slow
@pytest.mark.parametrize(
    "make",
    [lambda depth: nested(depth, 2**64), lambda depth: nested(100, [2**64, nested(depth, 1)])],
    ids=["inside", "beside"],
)
def test_deepest_value_that_is_verified_is_restored_with_less_stack(make):
    """A node restores its state below more calls than it has verified it."""
    replica = holder(value=(list[Any], []))
    machine = Objects([replica])

    def saved(depth):
        replica.value = make(depth)
        try:
            capture = machine.capture()
            parts = list(capture.parts())
            capture.verify_all(parts)
        except SnapshotFailed:
            return None
        return parts

    depth = bisect_left(range(700), True, lo=200, key=lambda depth: saved(depth) is None) - 1
    restored = type(replica)()
    below(30, partial(Objects([restored]).restore, saved(depth)))
    assert restored.value == make(depth)


@pytest.mark.parametrize("value", ["large", "surrogate"])
def test_initial_value_is_refused(value):
    class Supply(Replicated):
        total: int | str = VALUES[value]

        @command
        def nothing(self) -> None: ...

    with pytest.raises(ConfigurationError, match=r"Supply\.total cannot be kept in a snapshot"):
        Objects([Supply()])


def test_loss_beside_it_is_found():
    record = Checked("\ud83d")
    object.__setattr__(record, "is_int", True)
    _, (loss,) = restart(holder(value=(list[Checked], [record])))
    assert "'is_int'" in loss


@dataclass
class Upload:
    data: Any
    is_valid: bool = True
    is_closed = False

    def __post_init__(self):
        if self.is_closed or not self.is_valid:
            raise ValueError("rejected")


class Described(Upload):
    def __post_init__(self):
        super().__post_init__()
        self.kind = type(self.data).__name__


@pytest.mark.parametrize("data", [b"", LOOK_ALIKE, 2**64], ids=["ordinary", "look-alike", "wide"])
def test_rejection_that_causes_a_loss_keeps_the_log(data):
    upload = Described(data)
    upload.is_valid = False
    with pytest.raises(SnapshotFailed, match="'kind'"):
        restart(holder(value=(list[Described], [upload])))


def test_bytes_that_look_like_it_excuse_no_wrong_value():
    """An earlier release could not read such a snapshot."""
    with pytest.raises(SnapshotFailed, match="Invalid enum value"):
        restart(holder(value=(list[tuple[bytes, Literal["a"]]], [(LOOK_ALIKE, "b")])))


def test_row_with_bytes_that_look_like_it_is_restored_without_a_check(monkeypatch):
    class Rows(Transactional):
        value: Table[str, Upload]

        @command
        def add(self) -> None:
            self.value["a"] = Upload(LOOK_ALIKE)

    rows, restored = Rows(), Rows()
    machine = Objects([rows])
    rows.add.direct()
    parts = list(machine.snapshot())
    with monkeypatch.context() as patch:  # A check that reads the time may reject the row later.
        patch.setattr(Upload, "is_closed", True)
        Objects([restored]).restore(parts)
    assert restored.value["a"] == Upload(LOOK_ALIKE)


@pytest.mark.slow
@pytest.mark.parametrize("padding", [0, 16_000], ids=["same piece", "other piece"])
def test_deep_value_beside_it_is_restored(padding):
    """A large list is verified in pieces, but restored at once."""
    items = [nested(400, []), *[2**60] * padding, 2**64]
    restored, _ = restart(holder(value=(list[Any], items)))
    assert restored.value == items


@pytest.mark.slow
@pytest.mark.parametrize("value", VALUES)
@pytest.mark.parametrize("hint", [float, Decimal, bytes, Literal[1], Literal["a"]], ids=repr)
def test_it_is_refused_in_place_of_another_type(hint, value):
    with pytest.raises(SnapshotFailed, match=r"Shop\.value"):
        restart(holder(value=(list[hint], [VALUES[value]])))


@dataclass
class Measured:
    value: int
    bits: int = 0

    def __post_init__(self):
        self.bits = self.value.bit_length()


def test_record_that_differs_from_that_of_msgspec_is_refused():
    with pytest.raises(SnapshotFailed, match="compute no field from it"):
        restart(holder(value=(list[Measured], [Measured(2**64)])))


@pytest.mark.slow
@pytest.mark.parametrize("kind", [list, dict])
def test_large_collection_is_restored_in_the_pieces_that_were_verified(kind):
    """The builder cannot decode this time, and gets only the piece with the wide value."""
    keys = [datetime(2020, 1, 2, tzinfo=UTC), *range(2**60, 2**60 + 20_000)]
    value = kind(dict.fromkeys([*keys, 2**64]))
    hint = dict[Any | None, None] if kind is dict else list[Any | None]
    restored, _ = restart(holder(value=(hint | None, value)))
    assert restored.value == value


def test_buckets_refuse_it_as_a_stored_key():
    parts = Objects([holder(value=(dict[str, int], {"\ud83d": 1}))]).snapshot()
    with pytest.raises(ConfigurationError, match="annotate it as dict"):
        Objects([holder(value=(Buckets[int], Buckets()))]).restore(parts)


@pytest.mark.slow
@pytest.mark.parametrize("value", [2**64, 2**64 + 1, 10**400], ids=["exact", "rounded", "no float"])
def test_change_to_float_is_refused_if_it_rounds(value):
    parts, edited = Objects([holder(value=(int, value))]).snapshot(), holder(value=(float, 0.0))
    if value == 2**64:
        Objects([edited]).restore(parts)
        assert repr(edited.value) == repr(float(value))
    else:
        with pytest.raises(ConfigurationError, match="float"):
            Objects([edited]).restore(parts)


@pytest.mark.slow
@pytest.mark.parametrize("value", VALUES)
def test_decoder_of_an_earlier_release_refuses_it(value):
    """Also in a place that allows any type."""
    parts = Objects([holding("untyped", VALUES[value])]).snapshot()
    (data,) = (data for _, name, data in map(PART.decode, parts) if name == "value")
    with pytest.raises(msgspec.DecodeError):
        msgspec.msgpack.decode(data)


@pytest.mark.slow
@pytest.mark.parametrize("hint", [str, Any])
def test_transactional_class_refuses_it(hint):
    plain = holder(value=(dict[str, hint], {"a": "\ud83d"}))

    class Rows(Transactional):
        value: Table[str, hint]

        @command
        def nothing(self) -> None: ...

    with pytest.raises(ConfigurationError, match=r"Rows\.value.*@migration"):
        Objects([Rows(plain.__totora__.name)]).restore(Objects([plain]).snapshot())
