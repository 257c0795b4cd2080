"""The fast ways to check, encode and decode a value have the outcome of the general ones."""

# ruff: noqa: DTZ001, DTZ901

import dataclasses
import enum
from collections import Counter
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cached_property
from typing import Annotated, Any, Literal
from uuid import UUID

import msgspec
import pydantic
import pytest

from tests.classes.transactions.generated import NEAR, SCALARS, Colour, Generator, Level, Point, described
from totora import Page
from totora.classes.values.row_codec import RowCodec
from totora.classes.values.written.check import Check
from totora.classes.values.written.comparison import Comparison
from totora.schema.decoding import decoder_of, instance_check, model_with, reader_of
from totora.schema.evolution import evolved
from totora.schema.exact import exact_test
from totora.schema.lossless import losses_of
from totora.schema.models import UNSET_KEY, encode, model_data

general_encode = msgspec.msgpack.Encoder(enc_hook=model_data).encode


def outcome(function, value):
    try:
        return described(function(value))
    except Exception as error:
        return type(error), str(error)


def verdicts(hint, values):
    """Compare all ways for these values. Returns whether each is recognized."""
    decode, read, is_exact = decoder_of(hint), reader_of(hint), exact_test(hint)
    full, check_losses = Check(decode, Comparison(hint).difference), losses_of(hint).whole
    exact_size = exact_test(hint, needs_size=True)
    for value in values:
        assert bool(exact_size(value)) == bool(is_exact(value))
        found = outcome(encode, value)
        assert found == outcome(general_encode, value)
        if not isinstance(found, str):
            continue
        data = encode(value)
        assert outcome(read, data) == outcome(decode, data), (hint, value)
        if is_exact(value):
            assert full.stored(value) == data
            assert sorted(encode(decode(data))) == sorted(data)  # A set may get another order.
            check_losses(value)
            instance_check(hint)(value)
    return [bool(is_exact(value)) for value in values]


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [60, 600])
def test_generated_values_have_the_same_outcome(seeds):
    counts = Counter()
    for seed in range(seeds):
        generator = Generator(seed)
        try:
            shape = generator.shape(seed % 4) if seed % 5 else generator.model(seed % 3)
        except pydantic.PydanticSchemaGenerationError:  # A struct inside a model.
            continue
        counts.update(verdicts(shape.hint, [generator.case(shape, rate).value for rate in (0, 0.1, 0.5) * 4]))
    assert min(counts[True], counts[False]) > 2 * seeds


class Rights(enum.Flag):
    READ, WRITE = 1, 2


class Unequal(enum.Enum):
    ONE = 1
    __hash__ = enum.Enum.__hash__

    def __eq__(self, other):
        return False


class Swapped(enum.Enum):
    ONE, TWO = 1, 2


Swapped.ONE._value_ = 2

TIMES = [datetime(year, 12, 31, 23, 59, 59, 999_999) for year in (1, 1801, 1969, 2199, 9000, 9999)]
SINGLE = [
    *(value for values in (*SCALARS.values(), *NEAR.values()) for value in values),
    *(each.replace(tzinfo=zone) for each in (*TIMES, datetime.min) for zone in (None, UTC)),
    *(limit for kind in (date, time, timedelta) for limit in (kind.min, kind.max)),
    *map(Decimal, ("sNaN", "NaN", "-0", "1E+999999")),
    *(Rights(3), Rights(0), Rights.READ, Unequal.ONE, *Swapped, str.__new__(Colour, "red")),
    *([], [1], (), (1, 2), {}, {"a": 1}),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    "hint",
    [
        *SCALARS,
        *(Rights, Unequal, Swapped, Literal[1, "a", None], tuple[int], tuple[()]),
        *(int | float | str | bool, Decimal | float, Level | float, bytes | None, Colour | None),
        Annotated[int, msgspec.Meta(ge=0)],
        Annotated[str, msgspec.Meta(pattern="b")] | None,
        Annotated[list[int], msgspec.Meta(max_length=0)],
        Annotated[dict[str, int], msgspec.Meta(min_length=1)],
        Annotated[datetime, msgspec.Meta(tz=True)],
    ],
    ids=str,
)
def test_each_single_value_has_the_same_outcome(hint):
    verdicts(hint, SINGLE)


@dataclasses.dataclass
class Plain:
    n: int = 0


class OtherDefault(Plain):
    n = 5


class Doubling(Plain):
    n = property(lambda self: self._n * 2, lambda self, n: setattr(self, "_n", n))


class Adding(Plain):
    def __setattr__(self, name, value):
        super().__setattr__(name, value + 1)


class Counting(Plain):
    def __post_init__(self):
        self.n += 1


class Model(pydantic.BaseModel):
    n: int = 0
    note: str = pydantic.Field("", alias="n o t e")

    @cached_property
    def double(self):
        return 2 * self.n


class Validated(Model):
    @pydantic.field_validator("n")
    @classmethod
    def add(cls, n):
        return n + 1


class Restoring(Model):
    def __setstate__(self, state):
        super().__setstate__(state)
        if self.n == 2:
            raise StopIteration
        self.n += 1


class Private(Model):
    _secret: int = 1


@evolved(renamed={"n": "number"})
class Renamed(Model):
    pass


class ByValue(pydantic.BaseModel, use_enum_values=True):
    colour: Colour = Colour.RED


def edited(value, edit):
    edit(value)
    return value


RECORDS = [
    *(kind(1) for kind in (Plain, OtherDefault, Doubling, Adding, Counting)),
    *(kind(**given) for kind in (Model, Validated, Restoring, Renamed) for given in ({}, {"n": 2})),
    *(edited(kind(), lambda value: delattr(value, "n")) for kind in (Plain, OtherDefault, Model)),
    *(Model.model_construct(given, n=1) for given in ({"n"}, ["n", "note"], set())),
    *(Model.model_construct(n="1"), Model(**{"n o t e": "a"}), pydantic.RootModel[int](1)),
    *(ByValue(), ByValue(colour="red"), ByValue.model_construct(colour="blue")),
    edited(Model(), lambda value: value.double),
    edited(Model(), lambda value: setattr(value, "n", vars(value).pop("n"))),
    edited(Model(), lambda value: object.__setattr__(value, "__pydantic_extra__", {"more": 1})),
]


@pytest.mark.slow
@pytest.mark.parametrize("kind", list(dict.fromkeys(map(type, RECORDS))))
def test_each_record_has_the_same_outcome(kind):
    values = [*RECORDS, Private(), None, {}, {"n": 1, "more": 2}]
    verdicts(kind, values)
    verdicts(list[kind], [[value] for value in values])
    verdicts(dict[str, list[kind | None]], [{"a": [None, value]} for value in values])


@pytest.mark.parametrize("kind", [Model, Validated, Restoring, Renamed])
def test_decoded_model_has_the_state_that_pickle_would_give(kind):
    for fields in {}, {"n": 1}, {"n": 1, "note": "a"}, {"note": "a", "n": 1}:
        for unset in [], ["n"], ["number", "note"]:
            expected = model_with(kind, fields, unset)
            one, other = reader_of(list[kind])(encode([fields | {UNSET_KEY: unset}] * 2))
            other.model_fields_set.clear()
            assert (one.__getstate__(), list(vars(one))) == (expected.__getstate__(), ["n", "note"])


@pytest.mark.slow
@pytest.mark.parametrize("name", ["type", "name1", "kind0", "class", "a b", "x) or (1", "{0}", "\ufb01"])
def test_name_of_a_field_is_only_data(name):
    kinds = [pydantic.create_model("Odd", **{name: (int, ...), "last": (str, ...)})]
    if name.isidentifier():
        kinds.append(msgspec.defstruct("Odd", [(name, int), ("last", str)]))
    for kind in kinds:
        make = getattr(kind, "model_construct", kind)
        assert verdicts(kind, [make(**{name: each, "last": ""}) for each in (1, "")]) == [True, False]


class Order(pydantic.BaseModel):
    id: UUID = UUID(int=1)
    price: Decimal = pydantic.Field(Decimal("1.50"), gt=0)
    placed: datetime = datetime(2026, 1, 1, tzinfo=UTC)
    colours: set[Colour] = {Colour.RED}
    lines: list[Validated] = [Validated(n=1)]
    place: Point | None = Point(1)
    labels: dict[str, Any] = {"a": 1}
    previous: "Order | None" = None


def test_usual_records_are_recognized_unless_they_are_deep():
    orders = [Order()]
    for _ in range(12):
        orders.append(Order(previous=orders[-1]))
    assert verdicts(Order, [*orders[:2], orders[-1]]) == [True, True, False]
    assert verdicts(Page[Order], [Page(orders[:2], "a", None)]) == [True]


@pytest.mark.slow
def test_plain_data_in_place_of_any_has_the_same_outcome():
    parts = [*SINGLE, Point(1), {1: 1}, {UNSET_KEY: ["a"]}]
    values = [{"a": [{"b": 1}, "c"]}, *({"a": [part, {"b": part}]} for part in parts)]
    for hint in Any, dict, dict[str, list]:
        assert verdicts(hint, values)[0]
    assert verdicts(Order, [Order(labels=value) for value in values])[0]


def test_models_that_are_older_than_a_field_get_copies_of_its_default_without_a_search(monkeypatch):
    codec = RowCodec(Order)
    monkeypatch.delattr(RowCodec, "_walk")
    first = codec.decode(encode({}))
    first.lines[0].n, first.labels["a"] = 7, 7
    second = codec.decode(encode({}))
    assert (second.lines[0].n, second.labels) == (2, {"a": 1})


@pytest.mark.parametrize("count", [1, 6, 7, 50])
@pytest.mark.parametrize(
    ("hint", "value"), [(dict[str, str], "v" * 100), (dict, ["v" * 100])], ids=["text", "list"]
)
def test_size_of_a_dictionary_has_its_keys_and_values(hint, value, count):
    exact_size = exact_test(hint, needs_size=True)
    pairs = {f"{number:0100}": value for number in range(count)}
    assert exact_size(pairs) == pytest.approx(len(encode(pairs)), rel=0.05)
    assert not exact_size(pairs | {1: value})
    assert not exact_size(pairs | {"other": [object()]})
