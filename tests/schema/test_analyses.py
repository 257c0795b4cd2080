"""The cache of `schema.analyses` saves work, and changes no result."""

import enum
import gc
import sys
import typing
import weakref
from dataclasses import dataclass, field, make_dataclass
from types import ModuleType
from typing import Annotated, Literal, Union

import msgspec
import pydantic
import pytest

from tests.mutants.bug import Bug
from totora import ConfigurationError, Replicated, command, evolved
from totora.classes.values.unset_fields import has_added_fields, may_be_incomplete
from totora.machines import Objects
from totora.schema import analyses, annotations, schema_reader
from totora.schema.analyses import forget_analyses, once_per_type
from totora.schema.annotations import require_safe
from totora.schema.entry_types import json_schema_digest
from totora.schema.hints import custom_types
from totora.schema.schema_reader import schema_of
from totora.schema.type_info import fields_of, has_models

UNSAFE = tuple[int, int] | Annotated[int, msgspec.Meta(gt=0)]


@pytest.fixture(autouse=True)
def own_analyses(monkeypatch):
    """The analyses that a test defines leave the cache with it."""
    monkeypatch.setattr(analyses._CACHE, "tables", list(analyses._CACHE.tables))


@pytest.fixture
def module(monkeypatch):
    """A module in which the names in annotations are looked up."""
    monkeypatch.setitem(sys.modules, "analysed", ModuleType("analysed"))
    return sys.modules["analysed"]


def row(**hints):
    kind = make_dataclass("Row", list(hints.items()))
    kind.__module__ = "analysed"
    return kind


def counting():
    """An analysis whose result is the number of its runs."""
    runs = iter(range(1, 10**6))
    return once_per_type(lambda hint: next(runs))


def names_in(schema):
    return [each.name for record in schema.records for each in record.fields]


def test_annotation_that_is_written_again_is_analysed_once():
    kind = row(seats=int)
    analyse = counting()

    def hints():
        return [kind, None, list[kind], dict[str, kind | None], tuple[kind, ...], Literal["a"]]

    assert list(map(analyse, hints())) == [1, 2, 3, 4, 5, 6]
    assert list(map(analyse, hints())) == [1, 2, 3, 4, 5, 6]


def test_second_start_of_a_program_repeats_no_analysis(monkeypatch):
    class Shop(Replicated):
        sold: dict[str, int]

        @command
        def sell(self, items: list[str], note: str | None = None) -> dict[str, int]:
            return self.sold

    Objects([Shop()])
    repeated = []
    monkeypatch.setattr(annotations, "_require_safe", lambda hint, seen: repeated.append(hint))
    monkeypatch.setattr(schema_reader, "type_info", repeated.append)
    Objects([Shop()])
    assert repeated == []


def test_number_of_results_is_bounded(monkeypatch):
    class Result:
        pass

    monkeypatch.setattr(analyses, "RESULTS_MAX", 10)
    analyse = once_per_type(lambda hint: Result())
    kinds = [type("Row", (), {}) for _ in range(35)]
    kept = weakref.WeakSet(map(analyse, kinds))
    assert 1 <= len(kept) <= 10


@pytest.mark.slow
@pytest.mark.parametrize(
    "analyse",
    [
        require_safe,
        schema_of,
        lambda hint: schema_of(hint, allows_custom=True),
        json_schema_digest,
        has_models,
        custom_types,
    ],
)
def test_classes_are_collected_after_an_analysis(analyse):
    tier = enum.Enum("Tier", ["GOLD"])
    # msgspec 0.21 never releases the classes that the fields of a Struct name, so `tier` is not among them.
    inner = msgspec.defstruct("Inner", [("seats", int, 1)])
    outer = row(inner=inner, tier=tier)
    for hint in outer, dict[tier, outer], list[inner | None]:
        analyse(hint)
    assert fields_of(outer) == ("inner", "tier")
    references = [weakref.ref(kind) for kind in (tier, inner, outer)]
    del tier, inner, outer, hint
    # msgspec 0.21 builds unions through the bounded caches of `typing`.
    for clear_cache in typing._cleanups:
        clear_cache()
    gc.collect()
    assert [reference() for reference in references] == [None, None, None]


@pytest.mark.slow
@pytest.mark.parametrize("hint_of", [lambda kind: kind, lambda kind: list[kind]])
def test_class_at_the_address_of_a_collected_one_is_analysed(hint_of, monkeypatch):
    monkeypatch.setattr(analyses, "id", lambda _: 1, raising=False)
    analyse = counting()
    assert analyse(hint_of(type("Row", (), {}))) == 1
    gc.collect()
    assert analyse(hint_of(type("Row", (), {}))) == 2


def test_classes_with_one_name_have_their_own_schemas():
    first = row(seats=int)
    second = row(paid=int)
    assert repr(first) == repr(second)
    assert names_in(schema_of(list[first])) == ["seats"]
    assert names_in(schema_of(list[second])) == ["paid"]


class AllEqual(type):
    def __eq__(cls, other):
        return isinstance(other, AllEqual)

    def __hash__(cls):
        return 0


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (int | str, str | int),
        (Union[int, str], Union[str, int]),  # noqa: UP007
        (list[int | str], list[str | int]),
        (Literal[1, 2], Literal[2, 1]),
        (Annotated[int, [1]], Annotated[int, [True]]),
        (AllEqual("Row", (), {}), AllEqual("Row", (), {})),
    ],
)
def test_equal_annotations_that_differ_have_their_own_results(first, second):
    assert first == second
    analyse = counting()
    assert [analyse(first), analyse(second), analyse(first)] == [1, 2, 1]


def test_annotation_may_be_unhashable():
    hint = list[Annotated[int, []]]
    assert schema_of(hint) is schema_of(hint)


def test_annotation_without_weak_references_is_analysed_each_time():
    analyse = counting()
    assert [analyse(list["Row"]), analyse(list["Row"])] == [1, 2]  # noqa: F821


def test_each_error_has_the_name_that_its_caller_gave():
    for name in "first", "second":
        with pytest.raises(ConfigurationError, match=f"^{name} "):
            schema_of(complex, name)
    assert schema_of(complex, allows_custom=True).kind == "custom"
    with pytest.raises(ConfigurationError):
        schema_of(complex)


def test_name_that_is_defined_later_is_checked(module):
    kind = row(later="Later")
    require_safe(kind)
    module.Later = UNSAFE
    with pytest.raises(TypeError, match="msgspec crashes"):
        require_safe(kind)


def test_name_that_is_defined_later_is_analysed(module):
    @evolved(added={"note": 2})
    @dataclass
    class Noted:
        note: str = ""

    class Model(pydantic.BaseModel):
        seats: int

    kind = row(noted="Noted", model="Model")
    plain = row(seats="Seats")
    assert not has_added_fields(kind)
    assert not has_models(kind)
    assert may_be_incomplete(plain)
    vars(module).update(Noted=Noted, Model=Model, Seats=int)
    assert has_added_fields(kind)
    assert has_models(kind)
    assert not may_be_incomplete(plain)


def test_model_that_is_completed_later_is_analysed(module):
    model = pydantic.create_model("Model", later=("Later", ...), __module__="analysed")
    assert schema_of(model, allows_custom=True).kind == "custom"
    assert custom_types(model) == [model]
    module.Later = int
    model.model_rebuild()
    assert names_in(schema_of(model, allows_custom=True)) == ["later"]
    assert custom_types(model) == []


def test_later_declaration_changes_the_schemas_that_contain_the_class():
    inner = make_dataclass("Inner", [("note", str, field(default=""))])
    outer = row(inner=inner)
    assert schema_of(outer).versions == {1}
    evolved(added={"note": 2})(inner)
    assert schema_of(outer).versions == {1, 2}


def test_analysis_during_which_the_cache_is_dropped_is_not_kept():
    """Another thread may declare a change while the analysis runs."""
    count = counting()

    @once_per_type
    def analyse(hint):
        forget_analyses()
        return count(hint)

    assert [analyse(int), analyse(int)] == [1, 2]


def test_seeded_bug_is_neither_hidden_nor_kept():
    kind = row(seats=int)
    mistake = (schema_reader._Reader._record, "label=kind.__name__", "label='wrong'")
    assert schema_of(kind).records[0].label == "Row"
    with Bug("wrong label", breaks="", source="", mistakes=[mistake]).insert():
        assert schema_of(kind).records[0].label == "wrong"
    assert schema_of(kind).records[0].label == "Row"
