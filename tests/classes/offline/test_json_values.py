"""The JSON form of typed values: without loss, easy to edit, and strict about mistakes."""

import json
import random
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID, uuid4

import pytest

from tests.classes.offline.samples import SAMPLES, Account, Cat, Circle, Packed, Point, Square, described
from totora import evolved
from totora.cli.support.text import to_json
from totora.schema.json_scalars import parse
from totora.schema.json_values import JsonForm


@pytest.mark.slow
@pytest.mark.parametrize("name", SAMPLES)
def test_a_value_is_read_as_it_was_written(name):
    hint, make = SAMPLES[name]
    form, rng = JsonForm(hint), random.Random(name)
    for _ in range(100):
        value = make(rng)
        data = form.to_json(value)
        json.dumps(data, allow_nan=False)
        line = to_json(data)
        assert line.isprintable()
        assert described(form.from_json(parse(line))) == described(value), line
        reordered = form.from_json(parse(json.dumps(data, sort_keys=True)))
        assert form.digest(reordered) == form.digest(value) == form.digest(value, data)


@pytest.mark.parametrize(
    ("hint", "value", "text"),
    [
        (Account, Account(5, {"b", "a"}), '{"cents":5,"tags":["a","b"],"parent":null}'),
        (Point, Point(1), '{"x":1,"y":0.0}'),
        (Packed, Packed("a", b"\xff"), '{"type":7,"name":"a","data":{"$base64":"/w=="}}'),
        (dict[int, bytes], {1: b"pear"}, '{"1":"pear"}'),
        (dict[tuple[int, int], str], {(1, 2): "a"}, '{"$pairs":[[[1,2],"a"]]}'),
        (set[int], {10, 9}, "[9,10]"),
        (float, 0, "0.0"),
    ],
)
def test_the_form_of_a_value(hint, value, text):
    assert to_json(JsonForm(hint).to_json(value)) == text


@pytest.mark.parametrize(
    ("hint", "text", "value"),
    [
        (Decimal, "0.10", Decimal("0.10")),
        (int, "5.0", 5),
        (float, "1000000000000000000000", 1e21),
        (float, "-Infinity", -float("inf")),
        (datetime, '"2026-01-31T14:00:00+02:00"', datetime(2026, 1, 31, 12, tzinfo=UTC)),
        (Point, "[1]", Point(1)),
        (Account, '{"cents": 1}', Account(1)),
        (float, "1234567890123456800", 1.2345678901234568e18),
        (set[UUID], f'["{UUID(int=11).hex.upper()}", "{UUID(int=10)}"]', {UUID(int=10), UUID(int=11)}),
        (frozenset[Point], '[[2], {"x": 1, "y": 0.1}, [2, 0]]', frozenset({Point(1, 0.1), Point(2)})),
        (dict[Decimal, timedelta], '{"$pairs": [[1.10, "PT60M"]]}', {Decimal("1.10"): timedelta(hours=1)}),
    ],
)
def test_other_spellings_are_read(hint, text, value):
    assert described(JsonForm(hint).from_json(parse(text))) == described(value)


@dataclass
class Ticket:
    id: UUID = field(default_factory=uuid4)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "text", "message"),
    [
        (Account, '{"cents": 1, "parent": {"cent": 1}}', r"did you mean `cents`\?\) - at `\$.parent.cent`"),
        (Account, '{"cents": 1, "cents": 2}', "'cents' is there twice"),
        (Account, '{"cents": "1"}', r"Expected `int`, got `str` - at `\$.cents`"),
        (Account, '{"cents": 1.5}', "Expected `int`, got `float`"),
        (Account, "{}", "`cents` of Account is missing"),
        (Ticket, "{}", "`id` of Ticket is missing"),
        (Circle | Square, '{"side": 1}', '`type` must be one of "Circle", "Square"'),
        (Circle | Square, '{"type": "Square", "side": -1}', ">= 0"),
        (Point, "[1, 2, 3]", "2 items, not 3"),
        (dict[int, int], '{"01": 1}', "Expected `int`"),
        (dict[int, int], '{"$pairs": [[1, 1], [1, 2]]}', "twice"),
        (bytes, '{"$base64": "*"}', "not valid"),
        (int, "1e30", "Expected `int`"),
        (int, "1" * 30, "64 bits"),
        (float, "1e999", "too large"),
        (float, "1e-999", "too small"),
        (float, "1e99999999999999999999", "out of range"),
        (str, r'"\ud800"', "surrogates"),
        pytest.param(Any, "[" * 100_000, "too deeply", id="deep"),
        (Any, "{'a': 1}", "not JSON.*column 2"),
    ],
)
def test_a_mistake_is_refused(hint, text, message):
    with pytest.raises(ValueError, match=message):
        JsonForm(hint).from_json(parse(text))


def test_a_model_passes_its_validators_only_on_request():
    form = JsonForm(list[Cat])
    assert form.from_json([{"lives": -1}])[0].lives == -1
    assert form.from_json([{"lives": 3}], validate=True) == [Cat(Lives=3)]
    with pytest.raises(ValueError, match="greater than or equal to 0 in `Cat"):
        form.from_json([{"lives": -1}], validate=True)


def test_a_shown_model_has_no_secret():
    shown = JsonForm(Cat).shown(Cat(password="pear"))
    assert shown == {"kind": "cat", "lives": 9, "photo": "", "password": "**********"}


def test_an_added_field_changes_the_digest_only_if_it_is_used():
    @dataclass
    class Before:
        cents: int

    @evolved(added={"note": 2})
    @dataclass
    class After:
        cents: int
        note: str = ""

    digest = JsonForm(After).digest
    assert digest(After(1)) == JsonForm(Before).digest(Before(1)) != digest(After(1, "a"))
