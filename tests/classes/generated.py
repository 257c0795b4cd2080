"""Random types of attributes with their values. The same seed gives the same state, with or without wide values."""

import enum
import random
from collections import OrderedDict, defaultdict, namedtuple
from collections.abc import Mapping, Sequence
from dataclasses import field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from types import new_class
from typing import Annotated, Any, Generic, Literal, NewType, TypeVar, Union, get_args, get_origin
from uuid import UUID

import msgspec
import pydantic
from msgspec import UNSET, Meta
from typing_extensions import TypedDict

from tests.classes.holders import holder
from totora import evolved
from totora.machines import Buckets

T = TypeVar("T")

INTEGERS = {2**62: 2**64, -(2**62): -(2**70), 2**61: 10**30 + 1}
TEXTS = {"a\u2603": "a\ud83d", "\u2604\u2604": "\ud83d\udc4d"}
WIDE = INTEGERS | TEXTS
"""The wide value that replaces each of these ordinary ones."""

Level = enum.IntEnum("Level", "LOW HIGH")
Color = enum.StrEnum("Color", "RED GREEN")
Shape = enum.Enum("Shape", {"ROUND": "round"})
Access = enum.Flag("Access", "READ WRITE")
EAST = timezone(timedelta(hours=2))
MOMENTS = [datetime(2020, 1, 2, tzinfo=zone) for zone in (UTC, EAST, None)]

SCALARS = [
    (int, [0, 1, *INTEGERS]),
    (str, ["", "red", "1", *TEXTS]),
    (NewType("Name", str), ["a", Color.RED, *TEXTS]),
    (Annotated[int, Meta(ge=0)], [5, Level.LOW, 2**62]),
    (Annotated[str, Meta(max_length=2)], ["a", *TEXTS]),
    (float, [0.5, -0.0, 1, float("inf")]),
    (Annotated[float, Meta(le=9)], [0.5, 1]),
    (bool, [True, False]),
    (None, [None]),
    (bytes, [b"", b"a", bytearray(b"b")]),
    (bytearray, [bytearray(b"a")]),
    (Decimal, [Decimal("1.50"), 1, 0.5]),
    (UUID, [UUID(int=7)]),
    (date, [date(2020, 1, 2)]),
    (time, [time(1, 2), time(1, 2, tzinfo=EAST)]),
    (timedelta, [timedelta(seconds=1.5)]),
    (datetime, MOMENTS),
    (Annotated[datetime, Meta(tz=True)], MOMENTS[:2]),
    (Level, [*Level, 1]),
    (Color, [*Color, "red"]),
    (Shape, [*Shape]),
    (Access, [Access.READ, Access.READ | Access.WRITE]),
    (Literal[1, 2], [1, Level.HIGH]),
    (Literal["a", "b", None], ["a", None]),
    (Any, [1, 1.0, None, (1, (2,)), Decimal(1), UUID(int=7), Level.LOW, *MOMENTS, *WIDE]),
]
MODEL_SCALARS = [
    (pydantic.HttpUrl, [pydantic.HttpUrl("https://example.org/a")]),
    (pydantic.SecretStr, [pydantic.SecretStr(text) for text in ("a", *TEXTS)]),
    (pydantic.PositiveInt, [1, 2**62]),
    (Literal[Color.RED], [Color.RED]),
]
RECORDS = ["dataclass", "generic", "struct", "named tuple", "typed dict", "model"]


class Values:
    """The source of the values of one state."""

    def __init__(self, seed, is_wide):
        self.rng, self._is_wide, self._made = random.Random(seed), is_wide, defaultdict(list)

    def scalar(self, choices):
        if self.rng.random() < 0.02:  # Nothing makes a command obey an annotation.
            choices = self.rng.choice(SCALARS)[1]
        value = self.rng.choice(choices)
        if isinstance(value, pydantic.SecretStr):
            return pydantic.SecretStr(self.widened(value.get_secret_value()))
        return bytearray(value) if isinstance(value, bytearray) else self.widened(value)

    def widened(self, value):
        return WIDE.get(value, value) if self._is_wide and type(value) in (int, str) else value

    def several(self, make):
        return [make(self) for _ in range(self.rng.randrange(4))]

    def maybe_shared(self, make):
        made = self._made[make]
        if not made or self.rng.random() < 0.8:
            made.append(make(self))
        return made[-1]


class Types:
    """The source of the types of one program. Each method returns an annotation, and a function of `Values`.

    is_edited: this is the next release, in which some records have a renamed and an added field.
    """

    def __init__(self, seed, is_edited):
        self.rng, self._is_edited, self._count = random.Random(seed), is_edited, 0

    def any(self, depth, **place):
        """place: is_key, if values must be hashable, and in_model."""
        forms = [self.scalar, self.union, self.collection, self.collection, self.record, self.record]
        hint, make = self.rng.choice(forms if depth > 0 else forms[:2])(depth - 1, **place)
        return hint, lambda values: values.maybe_shared(make)

    def scalar(self, _, is_key=False, in_model=False):
        hint, choices = self.rng.choice(SCALARS[:2] * 3 + SCALARS + MODEL_SCALARS * in_model)
        return hint, lambda values: values.scalar(choices)

    def union(self, depth, **place):
        first = self.any(depth, **place) if depth > 0 else self.scalar(0, **place)
        members = [first, self.any(depth, **place) if depth > 0 else self.scalar(0, **place)]
        members += [(None, lambda _: None)] * self.rng.randrange(2)
        hint = Union[tuple(hint for hint, _ in members)]  # noqa: UP007
        if {tuple, Annotated} <= set(map(get_origin, get_args(hint))):  # msgspec may crash at such a union.
            return first
        try:
            msgspec.msgpack.Decoder(hint)
        except TypeError:
            if "Model" not in repr(hint):  # Only totora knows which unions of models are possible.
                return first
        return hint, lambda values: values.rng.choice(members)[1](values)

    def collection(self, depth, is_key=False, in_model=False):
        forms = ["pair", "tuple", "frozenset"] + ["list", "list", "set", "dict", "dict"] * (not is_key)
        form = self.rng.choice(forms)
        item, make = self.any(depth, is_key=is_key or "set" in form, in_model=in_model)
        if form in ("pair", "dict"):
            key, make_key = self.any(depth, is_key=is_key or form == "dict", in_model=in_model)
            pair = lambda values: (make_key(values), make(values))  # noqa: E731
            if form == "pair":
                return tuple[key, item], pair
            hint = self.rng.choice([dict, dict, Mapping])[key, item]
            kinds = [dict, dict, dict, OrderedDict, lambda items: defaultdict(list, items)]
            return hint, lambda values: values.rng.choice(kinds)(values.several(pair))
        hints, kinds = {
            "tuple": ([tuple[item, ...]], [tuple]),
            "frozenset": ([frozenset[item]], [frozenset]),
            "set": ([set[item]], [set, set, frozenset]),
            "list": ([list[item], Sequence[item], Annotated[list[item], Meta(max_length=2)]], [list, tuple]),
        }[form]
        return self.rng.choice(hints), lambda values: values.rng.choice(kinds)(values.several(make))

    def record(self, depth, is_key=False, in_model=False):
        rng, self._count = self.rng, self._count + 1
        form = rng.choice(RECORDS[:-2] if is_key else RECORDS)
        name, place = (
            f"{form.title().replace(' ', '')}{self._count}",
            {"in_model": in_model or form == "model"},
        )
        fields = {key: self.any(depth, is_key=is_key, **place) for key in "ab"}
        hints = {key: hint for key, (hint, _) in fields.items()}
        optional, default = rng.choice([(float, 0), (int, 1), (Level, Level.LOW), (tuple[int, ...], ())])
        hints["c"], defaults = optional, {"c": default}
        changes, is_changed = {}, rng.random() < 0.4 and form != "typed dict"
        if is_changed and self._is_edited:
            hints = {"z" if key == "b" else key: hint for key, hint in hints.items()} | {"d": float}
            defaults["d"], changes = 2, {"renamed": {"z": "b"}, "added": {"d": 2}}
        flags = (rng.random() < 0.4 for _ in range(9))
        kind, hint, create = getattr(self, "_" + form.replace(" ", "_"))(name, hints, defaults, is_key, flags)
        if changes:
            if form == "struct" and "A" in kind.__struct_encode_fields__:
                changes["renamed"] = {"z": "B"}
            evolved(**changes)(kind)

        def make(values):
            given = {key: make_field(values) for key, (_, make_field) in fields.items()}
            return create(**given, **{"c": default} if values.rng.random() < 0.5 else {})

        return hint, make

    def _dataclass(self, name, hints, defaults, is_key, flags, bases=()):
        fields = [
            (key, hint, field(default=defaults[key])) if key in defaults else (key, hint)
            for key, hint in hints.items()
        ]
        has_hook, is_frozen, has_slots, is_named = (next(flags) for _ in range(4))
        kind = make_dataclass(
            name,
            fields,
            bases=bases,
            namespace={"__post_init__": remember} if has_hook else {},
            frozen=is_key or is_frozen,
            slots=has_slots and not has_hook and not bases,
            kw_only=is_named,
        )
        return kind, kind, kind

    def _generic(self, name, hints, defaults, is_key, flags):
        kind, _, _ = self._dataclass(name, hints | {"a": T}, defaults, is_key, flags, (Generic[T],))
        return kind, kind[hints["a"]], kind

    def _struct(self, name, hints, defaults, is_key, flags):
        options = {
            key: next(flags) for key in ("array_like", "omit_defaults", "forbid_unknown_fields", "tag")
        }
        options |= {"frozen": next(flags) or is_key, "rename": "upper" if next(flags) else None}
        if next(flags):
            options |= {"dict": True, "namespace": {"__post_init__": remember}}
        fields = [
            (key, hint, defaults[key]) if key in defaults else (key, hint) for key, hint in hints.items()
        ]
        if next(flags) and not options["array_like"]:
            fields.append(("unset", int | msgspec.UnsetType, UNSET))
        kind = msgspec.defstruct(name, fields, **options)
        return kind, kind, kind

    def _named_tuple(self, name, hints, defaults, is_key, flags):
        kind = namedtuple(name, hints, defaults=defaults.values())
        kind.__annotations__ = hints
        return kind, kind, kind

    def _typed_dict(self, name, hints, defaults, is_key, flags):
        kind = new_class(
            name, (TypedDict,), {"total": False}, lambda body: body.update(__annotations__=hints)
        )
        if next(flags):
            return kind, kind, lambda **fields: dict(reversed(fields.items()))
        return kind, kind, dict

    def _model(self, name, hints, defaults, is_key, flags):
        fields = {key: (hint, defaults.get(key, ...)) for key, hint in hints.items()}
        fields["kind"] = Literal[name], name
        config = {"use_enum_values": next(flags), "validate_default": next(flags)}
        kind = pydantic.create_model(name, __config__=config | {"arbitrary_types_allowed": True}, **fields)
        return kind, kind, kind.model_construct


def remember(record):
    """A `__post_init__` that computes an attribute from a field."""
    vars(record)["seen"] = [record.a] if type(record.a) in (int, str) else None


def program(seed, *, is_edited=False):
    """An object with a random attribute, and the function that makes its value."""
    types = Types(seed, is_edited)
    hint, make = types.any(types.rng.randrange(1, 4))
    key = lambda values: values.widened(values.rng.choice(["a", "b", *TEXTS]))  # noqa: E731
    hint, fill = types.rng.choice(
        [
            (list[hint], lambda values: [make(values), *values.several(make)]),
            (tuple[hint, int] | None, lambda values: (make(values), values.widened(2**62))),
            (dict[str, hint], lambda values: {key(values): make(values) for _ in range(3)}),
            (Buckets[hint], lambda values: Buckets((name, make(values)) for name in "abc")),
        ]
    )
    return holder(value=(hint, None)), fill


def described(value, seen):
    """The classes, values, order and identities in a state, with the wide value in place of each of `WIDE`."""
    kind = type(value)
    if isinstance(value, pydantic.SecretStr):
        return "secret", described(value.get_secret_value(), seen)
    if kind in (int, str):
        value = WIDE.get(value, value)
    if isinstance(value, set | frozenset):
        return kind.__name__, sorted(repr(described(each, {})) for each in value)
    if kind is Buckets:
        return [(key, described(value[key], seen)) for key in sorted(value)]
    if isinstance(value, dict):
        inner = [getattr(value, "default_factory", None), *value.items()]
    elif isinstance(value, list | tuple):
        inner = value
    elif kind.__name__[-1].isdigit():
        inner = [
            (name, getattr(value, name, "missing"))
            for name in (*"abcdz", "seen", "unset", "model_fields_set")
        ]
    else:
        return kind.__name__, repr(value)
    number = None if isinstance(value, tuple) else seen.setdefault(id(value), (len(seen), value))[0]
    return kind.__name__, number, [described(each, seen) for each in inner]
