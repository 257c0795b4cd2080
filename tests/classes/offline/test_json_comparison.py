"""The check that decoding keeps a given value refuses no export, ignores orders, and takes linear time."""

import cProfile
import json
import random
from dataclasses import dataclass, field, make_dataclass
from typing import Any

import pytest

from tests.classes.offline.model_input import Person, Rows, called, called_with
from tests.classes.offline.samples import SAMPLES, Cat
from tests.classes.offline.shop import running
from totora import evolved
from totora.classes.program.records.sources import sources_of
from totora.cli.classes.records.line_format import Formats
from totora.cli.support.exits import Failed
from totora.objects import Dict, Set
from totora.schema.json_scalars import parse
from totora.schema.json_values import JsonForm
from totora.schema.models import encode
from totora.schema.record_code import RecordCode


@dataclass(frozen=True)
class Tag:
    weight: float
    extra: Any = field(hash=False)


@pytest.mark.parametrize("extra", [{}, {"a": [0.1]}, {"$ext": [1, "/w=="]}, {"$pairs": [[[1], 2]]}])
def test_a_member_of_a_set_may_contain_unhashable_values(extra):
    data = [{"weight": 0.1, "extra": extra}]
    assert JsonForm(set[Tag]).to_json(called(set[Tag], data)) == data


class DictRows(Rows):
    """Unlike a table, a `Dict` stores values that would be read back as other values."""

    def __init__(self, hint):
        (self.source,) = sources_of([Dict(hint, "values").machine])
        self.formats = Formats([self.source], "cluster", 2)


@evolved(added={"note": 2})
@dataclass
class Rotating:
    items: list[float]
    cat: Cat
    pairs: dict[float, Any]
    note: str = ""

    def __post_init__(self):
        self.items = [*self.items[1:], self.items[0]]


def test_only_an_edited_line_is_refused_if_each_decoding_changes_the_value():
    rows = DictRows(Rotating)
    line = rows.exported(encode(Rotating([0.1, 0.2, 3], Cat(), {2.5: b"a", 1.5: None})))
    assert rows.imported(line)
    assert rows.imported(json.loads(json.dumps(line, sort_keys=True)))
    line["value"]["items"][0] = 4
    with pytest.raises(Failed, match="change it to"):
        rows.imported(line)


@pytest.mark.slow
@pytest.mark.parametrize("name", SAMPLES)
def test_written_data_has_the_digest_of_its_value(name):
    hint, make = SAMPLES[name]
    form = JsonForm(hint)
    rng = random.Random(name)
    for _ in range(20):
        value = make(rng)
        assert form.digest_of_json(parse(json.dumps(form.to_json(value)))) == form.digest(value)


def calls_for(hint, data):
    """The number of Python calls that reading needs."""
    form = JsonForm(hint)
    given = parse(json.dumps(data))
    with cProfile.Profile() as profile:
        form.from_json(given)
    return sum(entry.callcount for entry in profile.getstats())


FLAGS = [f"flag{bit}" for bit in range(6)]
Flags = make_dataclass("Flags", [(name, float, 0.0) for name in FLAGS], frozen=True)


def flags(number):
    return {name: 0.1 for bit, name in enumerate(FLAGS) if number >> bit & 1}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "member"),
    [(Flags, lambda n: {"flag0": n + 0.1}), (Flags, flags), (Person, lambda n: {"name": f"a{n}"})],
)
def test_the_work_for_a_set_is_linear(hint, member):
    few, many = (calls_for(set[hint], [member(n) for n in range(count)]) for count in (16, 64))
    assert many < 6 * few


@dataclass(frozen=True)
class Counted(Flags):
    count: int = 0

    def __post_init__(self):
        object.__setattr__(self, "count", 1)


def test_members_with_a_computed_field_may_leave_out_only_some_combinations_of_fields():
    assert len(called(set[Counted], [flags(n) for n in range(16)])) == 16
    with pytest.raises(ValueError, match="give all their fields"):
        called(set[Counted], [flags(n) for n in range(64)])


def test_a_field_that_one_record_leaves_out_is_still_checked_in_another():
    hint = set[tuple[Person, Person]]
    assert called(hint, [[{"name": "ann"}, {"name": "bob", "initial": "b"}]])
    with pytest.raises(ValueError, match="change it to"):
        called(hint, [[{"name": "ann"}, {"name": "bob", "initial": "x"}]])


@dataclass
class Sorted:
    prices: dict[str, float]

    def __post_init__(self):
        self.prices = {name: abs(price) for name, price in sorted(self.prices.items())}


def test_the_order_of_a_dictionary_may_change():
    assert called(Sorted, {"prices": {"b": 0.1, "a": 1}}).prices == {"a": 1, "b": 0.1}
    with pytest.raises(ValueError, match=r"change it to 0\.1.*prices\['b'\]"):
        called(Sorted, {"prices": {"b": -0.1, "a": 1}})


@pytest.mark.parametrize(
    ("hint", "word"),
    [(Any, "12e4567"), (Any, "9" * 20), (float | str, "12e4567"), (int | str, "9" * 20), (Any, "-1e999")],
)
def test_the_refusal_of_a_number_says_that_quotes_make_it_text(hint, word):
    with pytest.raises(ValueError, match="quotes make it text"):
        called_with(hint, word)
    assert called_with(hint, f'"{word}"') == word
    with pytest.raises(ValueError, match=r"(float|bits)$"):
        called_with(int | float, word)


@dataclass(frozen=True)
class Growing:
    text: str

    def __post_init__(self):
        object.__setattr__(self, "text", f"{self.text}/")


def rotating():
    return [Dict(Rotating, "values"), Set(Growing, "members")]


@pytest.mark.slow
def test_unedited_export_changes_nothing_if_each_decoding_changes_the_value(tmp_path, monkeypatch):
    with running(rotating) as cluster:
        with monkeypatch.context() as patch:
            # A sender refuses such records, but stored data may have them, because release 0.19.0 did not.
            patch.setattr(RecordCode, "overwritten", lambda *_: None)
            cluster.objects[0].put.wait("a", Rotating([0.1, 0.2, 3], Cat(), {}))
            cluster.objects[1].add.wait(Growing("a"))
        cluster.run("export", tmp_path / "file")
        assert cluster.run("import", tmp_path / "file").stdout.startswith("added 0, changed 0;")


def lines_of_tags(*more_fields):
    fields = [("name", str), *((name, str, field(default="")) for name in more_fields)]
    (source,) = sources_of([Set(make_dataclass("Tag", fields, frozen=True), "tags").machine])
    return Formats([source], "cluster", 1)[source]


def test_unedited_member_keeps_its_bytes_after_its_class_has_gained_a_field():
    stored = encode({"name": "a"})
    text = lines_of_tags("color").write((stored, stored, 0))
    line = lines_of_tags("color", "size").read(1, text, parse(text))
    assert line.record == (stored, stored, 0)
