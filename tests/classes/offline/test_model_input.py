"""A pydantic model that a call or an import accepts is stored as given, and an exported one can be imported."""

import enum
import json
import random
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID

import pydantic
import pytest
from pydantic import AfterValidator, AliasChoices, AliasPath, BaseModel, BeforeValidator, Field, RootModel
from pydantic.alias_generators import to_camel

from tests.classes.offline.model_input import Person, Rows, called, called_with
from tests.classes.offline.samples import described
from totora.cli.support.exits import Failed
from totora.schema.models import encode, pydantic_version

CONFIGS = [
    {},
    {"alias_generator": to_camel},
    {"alias_generator": to_camel, "populate_by_name": True},
    {"alias_generator": to_camel, "validate_by_name": True, "validate_by_alias": False},
    {"strict": True, "extra": "forbid"},
    {"frozen": True, "validate_default": True},
]

MARK = 777
"""A valid value of each constrained field. Its negative is invalid."""

LEAVES = [
    (Annotated[int, Field(gt=0)], 1, MARK),
    (list[str], [], ["b", "a"]),
    (dict[str, Any], {}, {"root": {"a": [1, None]}}),
    (set[int], set(), [1, 2]),
    (float, 0.5, {"$float": "NaN"}),
    (Decimal, Decimal(1), "0.10"),
    (bytes, b"", {"$base64": "/w=="}),
    (datetime, datetime(2020, 1, 1, tzinfo=UTC), "2026-01-31T12:00:00Z"),
    (pydantic.SecretStr | None, None, "pear"),
]
"""A type, a default, and another value in JSON."""


def field_options(rng, name, number):
    options = [
        {},
        {"alias": name.upper()},
        {"alias": f"field_{number + 1}"},
        {"serialization_alias": "other"},
        {"validation_alias": AliasChoices(AliasPath("inner", name), "other")},
        {"validation_alias": AliasPath("items", number)},
        {"exclude": True},
    ]
    if pydantic_version() >= (2, 11):
        options += [{"deprecated": "use another field"}, {"alias": "shared"}, {"alias": "inner"}]
    return rng.choice(options)


def generated_field(rng, depth):
    """A type, its default or `...`, and a value in JSON."""
    if depth == 0 or rng.random() < 0.6:
        return rng.choice([LEAVES[0], rng.choice(LEAVES)])
    model, data = generated_model(rng, depth - 1)
    return rng.choice(
        [
            (model, ..., data),
            (model | None, None, data),
            (list[model], [], [data, data]),
            (dict[str, model], {}, {"root": data}),
        ]
    )


def generated_model(rng, depth):
    """A model, and a valid value in JSON that has all fields."""
    name = f"Model{rng.getrandbits(32)}"
    if rng.random() < 0.25:
        hint, _, data = generated_field(rng, depth)
        return type(name, (RootModel[hint],), {"__module__": __name__}), {"root": data}
    fields = {}
    data = {}
    for number in range(rng.randint(1, 3)):
        field = f"field_{number}"
        hint, default, data[field] = generated_field(rng, depth)
        fields[field] = (hint, Field(rng.choice([default, ...]), **field_options(rng, field, number)))
    config = rng.choice(CONFIGS) if pydantic_version() >= (2, 11) else rng.choice(CONFIGS[::2])
    return pydantic.create_model(name, __config__=config, **fields), data


def with_one_invalid_field(data):
    first, *parts = json.dumps(data).split(str(MARK))
    for invalid in range(len(parts)):
        rest = (f"{-MARK if number == invalid else MARK}{part}" for number, part in enumerate(parts))
        yield json.loads(first + "".join(rest))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:use another field")
@pytest.mark.parametrize("seed", range(12))
def test_generated_models_are_stored_as_given_or_refused(seed):
    rng = random.Random(seed)
    for _ in range(8):
        model, data = generated_model(rng, depth=2)
        rows = Rows(model)
        line = rows.exported(encode(called(model, data)))
        assert line["value"] == data
        assert rows.exported(rows.imported(line)) == line
        assert rows.exported(rows.added(data)) == line
        for invalid in with_one_invalid_field(data):
            with pytest.raises(ValueError, match="greater than 0"):
                called(model, invalid)
            with pytest.raises(Failed, match="greater than 0"):
                rows.imported(line | {"value": invalid})
            # A command can store such a value, by changing a model in place.
            stored_line = rows.exported(encode(rows.source.form.from_json(invalid)))
            assert rows.exported(rows.imported(stored_line))["value"] == invalid


def sort_in_place(items):
    items.sort()
    return items


@pytest.mark.parametrize(
    ("hint", "data"),
    [
        (Annotated[str, AfterValidator(str.lower)], "Ann"),
        (Annotated[list[int], BeforeValidator(sort_in_place)], [2, 1]),
        (Annotated[pydantic.SecretStr, AfterValidator(lambda _: pydantic.SecretStr("hash"))], "pear"),
        (pydantic.Base64Bytes, "cGVhcg=="),
    ],
)
def test_a_value_that_a_validator_changes_is_refused_in_a_call_and_kept_in_an_import(hint, data):
    model = pydantic.create_model("Item", field=(hint, ...))
    with pytest.raises(ValueError, match=r"would change `Item\.field`"):
        called(model, {"field": data})
    rows = Rows(model)
    assert rows.exported(rows.added({"field": data}))["value"] == {"field": data}


class Size(enum.Enum):
    SMALL = "small"
    OTHER = "other"

    @classmethod
    def _missing_(cls, value):
        return cls.OTHER


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "data", "message"),
    [
        (dict[Decimal, int], {"1.0": 1, "1.00": 2}, "equal keys"),
        (dict[UUID, int], {UUID(int=10).hex: 1, UUID(int=10).hex.upper(): 1}, "equal keys"),
        (dict[float, int], {"$pairs": [[1, 1], [1.0, 2]]}, "equal keys"),
        (list[Any], [{"$pairs": [[1, 1], [True, 2]]}], r"equal keys.*\$\[0\]"),
        (Size, "smal", 'change it to "other"'),
        (dict[Size, int], {"smal": 1}, 'change it to "other"'),
        (set[Size], ["other", "smal"], 'change it to \\["other"\\]'),
        (list[Person], [{"name": "Ann"}], r'change it to "ann".*\$\[0\].name'),
        (frozenset[Person], [{"name": "ann", "initial": "b"}], "change it to"),
    ],
)
def test_a_value_that_decoding_changes_is_refused(hint, data, message):
    with pytest.raises(ValueError, match=message):
        called(hint, data)
    with pytest.raises(Failed, match=message):
        Rows(hint).added(data)


def test_decoding_may_fill_a_field_but_not_revert_an_edit():
    rows = Rows(frozenset[Person])
    line = rows.exported(rows.added([{"name": "bob"}, {"name": "ann"}]))
    assert line["value"] == [{"name": "ann", "initial": "a"}, {"name": "bob", "initial": "b"}]
    assert rows.exported(rows.imported(line)) == line
    line["value"][0]["name"] = "Ann"
    with pytest.raises(Failed, match="change it to"):
        rows.imported(line)


def test_another_spelling_of_a_url_is_accepted():
    model = pydantic.create_model("Link", url=(pydantic.AnyUrl | None, ...))
    assert str(called(model, {"url": "HTTPS://Example.org/a"}).url) == "https://example.org/a"


@pytest.mark.parametrize("word", ["1e400", "1" * 30, "1e99999999999999999999"])
def test_a_number_is_text_only_for_a_parameter_that_takes_no_such_number(word):
    assert called_with(str | None, word) == word
    assert called_with(int | str, "1.5") == "1.5"
    for hint in Any, int | float | str:
        with pytest.raises(ValueError, match=r"too large|64 bits|out of range"):
            called_with(hint, word)


class Note(BaseModel):
    title: str
    slug: str = ""
    text: str = None

    @pydantic.model_validator(mode="after")
    def fill_slug(self):
        self.slug = self.slug or self.title.lower()
        return self


def test_validators_fill_the_fields_that_a_call_leaves_out():
    assert described(called(Note, {"title": "Pear"})) == described(Note(title="Pear"))


def test_an_unset_default_is_not_validated():
    rows = Rows(Note)
    line = rows.exported(encode(Note(title="Pear")))
    assert described(called(Note, line["value"])) == described(Note(title="Pear"))
    line["value"]["title"] = "Plum"
    assert rows.exported(rows.imported(line))["value"] == line["value"]


def test_a_value_that_the_model_ignores_is_refused():
    class Seats(BaseModel):
        count: int = Field(1, gt=0)

        @pydantic.model_validator(mode="before")
        @classmethod
        def forget(cls, data):
            return {}

    with pytest.raises(Failed, match=r"ignores the value of `Seats\.count`"):
        Rows(Seats).added({"count": -5})


class Price(BaseModel, populate_by_name=True):
    net: int = Field(0, alias="price")
    price: int = Field(0, alias="gross")


class Login(BaseModel):
    login: str = Field("guest", validation_alias=AliasChoices("login", "email"))
    email: str = ""


@pytest.mark.skipif(pydantic_version() < (2, 11), reason="aliases cannot be ignored")
def test_a_value_reaches_no_field_that_was_left_out():
    assert vars(called(Price, {"net": 5})) == {"net": 5, "price": 0}
    assert vars(called(Login, {"email": "a@b"})) == {"login": "guest", "email": "a@b"}
    outer = pydantic.create_model("Outer", inner=(Price, Field(alias="other")))
    assert vars(called(outer, {"inner": {"net": 5}}).inner) == {"net": 5, "price": 0}


class Seat(BaseModel, alias_generator=to_camel):
    seat_count: int = 1


class CheckedSeat(Seat, revalidate_instances="always"):
    pass


@pytest.mark.parametrize(
    ("model", "count_of"),
    [
        (Seat, lambda seat: seat["seatCount"]),
        (Seat, lambda seat: seat.seat_count),
        (CheckedSeat, lambda _: 5),
    ],
)
def test_a_validator_may_expect_a_nested_model_as_a_dictionary_or_as_an_instance(model, count_of):
    class Order(BaseModel):
        seats: list[model]

        @pydantic.model_validator(mode="before")
        @classmethod
        def check(cls, data):
            assert count_of(data["seats"][0]) == 5
            return data

    data = {"seats": [{"seat_count": 5}]}
    assert called(Order, data).seats[0].seat_count == 5
    rows = Rows(Order)
    assert rows.exported(rows.added(data))["value"] == data


@pytest.mark.parametrize(
    ("hint", "cause"),
    [
        (Annotated[list[str], BeforeValidator(lambda text: text.split(","))], "raised AttributeError"),
        (pydantic.Json[list[str]], "has the type `Json`"),
    ],
)
def test_the_error_names_a_validator_that_takes_only_text(hint, cause):
    model = pydantic.create_model("Item", field=(hint, ...))
    with pytest.raises(ValueError, match=f"{cause}.*as it is stored"):
        called(model, {"field": ["a"]})
    with pytest.raises(Failed, match=f"{cause}.*as it is stored"):
        Rows(model).added({"field": ["a"]})
