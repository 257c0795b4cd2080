"""The proof accepts ordinary records, and nothing that it does not know."""

import dataclasses
import enum
import typing
from collections.abc import Mapping
from datetime import UTC, date, datetime, timedelta, tzinfo
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple
from uuid import UUID

import pydantic
import pytest
from pydantic import BaseModel, ConfigDict, Field
from pydantic_core import core_schema
from typing_extensions import TypedDict

from tests.classes.node.event_loop import program
from totora import NotYet
from totora.classes.node.user_code import core_schemas
from totora.classes.node.user_code.core_schemas import Unproven, values_in_schema
from totora.classes.node.user_code.passive import is_passive, is_passive_value, passive_error


class Color(enum.StrEnum):
    RED = "red"


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel, frozen=True):
    kind: Literal["dog"] = "dog"


class Pair(NamedTuple):
    left: int = 0


class Keys(TypedDict):
    left: int


class Tree(BaseModel):
    children: "list[Tree]" = []


class Zone(tzinfo):
    def utcoffset(self, _):
        return timedelta()


def model(hint, default=..., **config):
    return pydantic.create_model("Model", __config__=ConfigDict(**config), type=(hint, default))


ORDINARY = {
    "limits": model(int, Field(1, ge=0, lt=9, alias="kind", description="a number")),
    "text": model(Annotated[str, Field(min_length=1, pattern="a+")] | None, None),
    "times": model(tuple[date, timedelta, UUID, bytes, float, bool]),
    "time with a zone": model(datetime, datetime(2020, 1, 1, tzinfo=UTC)),
    "amount": model(Decimal, Field(Decimal(1), gt=Decimal(0), max_digits=5)),
    "enum": model(Color, Color.RED),
    "value of an enum": model(Color, use_enum_values=True),
    "collections": model(dict[str, list[set[int]]], Field(default_factory=dict)),
    "union": model(int | str),
    "tagged union": model(Annotated[Cat | Dog, Field(discriminator="kind")], Dog()),
    "factory of a model": model(Cat, Field(default_factory=Cat)),
    "other records": model(tuple[Pair, Keys, program.PlainDataclass]),
    "recursive": Tree,
    "settings": model(str, extra="forbid", validate_assignment=True, populate_by_name=True, strict=True),
    "dataclass": pydantic.dataclasses.dataclass(dataclasses.make_dataclass("Row", [("number", int)])),
}
UNKNOWN = {
    "discriminator": model(
        Annotated[
            Annotated[Cat, pydantic.Tag("cat")] | Annotated[Dog, pydantic.Tag("dog")],
            pydantic.Discriminator(program.same),
        ]
    ),
    "function of a library": model(Annotated[str, pydantic.AfterValidator(str.strip)]),
    "excluded if": model(int, Field(exclude_if=program.same)),
    "unknown setting": model(str, regex_engine="python-re"),
    "zone of the user": model(datetime, datetime(2020, 1, 1, tzinfo=Zone())),
    "default": dataclasses.make_dataclass("Row", [("text", str, program.Text("a"))]),
    "unknown base": dataclasses.make_dataclass("Row", [("number", int)], bases=(Mapping,)),
    "unknown type": program.Checker,
}


@pytest.mark.parametrize("name", [*ORDINARY, *UNKNOWN])
def test_model_is_classified(name):
    assert is_passive((ORDINARY | UNKNOWN)[name]) == (name in ORDINARY)


def test_only_records_without_code_are_passive():
    passive = {name for name, record in program.RECORDS.items() if is_passive(list[record])}
    assert passive == {"PlainDataclass", "PlainStruct", "PlainModel"}


@pytest.mark.parametrize("node", [{"type": "new"}, {"type": "int", "new": 1}, None])
def test_unknown_node_or_key_is_not_passive(node):
    with pytest.raises(Unproven):
        list(values_in_schema({"type": "list", "items_schema": node}))


def test_known_nodes_and_keys_exist_in_pydantic():
    """A name that is spelled wrongly would make ordinary models slower, and nothing would fail."""
    declared = {}
    for kind in vars(core_schema).values():
        if isinstance(kind, type) and issubclass(kind, dict) and "type" in kind.__annotations__:
            (name, *_) = typing.get_args(typing.get_type_hints(kind, vars(core_schema))["type"])
            declared.setdefault(name, set()).update(kind.__annotations__)
    known = {name: set(keys.split()) for name, keys in core_schemas._KEYS_OF_NODES.items()}
    assert known.keys() <= declared.keys()
    assert set().union(*known.values()) <= set().union(*declared.values())


def test_error_is_replaced_for_the_log_only_if_it_has_code():
    for error in (
        KeyError("a"),
        NotYet(),
        OSError(2, "missing", "a.txt"),
        program.Carrying(program.PlainStruct()),
    ):
        assert passive_error(error) is error
    for name in program.ERRORS:
        error = program.error_of(name)
        assert not is_passive_value(error)
        assert is_passive_value(passive_error(error))
    assert str(passive_error(program.Loud())) == "Loud: loud"
