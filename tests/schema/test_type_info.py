"""Every user of the type walker knows every kind of record."""

from dataclasses import make_dataclass
from typing import NamedTuple, NewType, TypedDict

import msgspec
import pytest
from msgspec import inspect as mi
from pydantic import create_model

from totora.schema.hints import custom_types, refused
from totora.schema.schema_reader import schema_of
from totora.schema.type_info import fields_of, types_in

RECORDS = {
    "dataclass": make_dataclass,
    "model": lambda name, fields: create_model(name, **dict(fields)),
    "struct": msgspec.defstruct,
    "named tuple": NamedTuple,
    "typed dict": lambda name, fields: TypedDict(name, dict(fields)),
}


@pytest.mark.parametrize("make", RECORDS.values(), ids=RECORDS)
def test_types_are_found_in_every_record(make):
    user = make("User", [("roles", NewType("Roles", set[str])), ("age", int)])
    assert fields_of(user) == ("roles", "age")
    assert mi.SetType in map(type, types_in(dict[str, list[user | None]]))
    assert "roles: set[str]" in schema_of(user).declaration
    assert "complex" in refused(custom_types(list[make("User", [("number", complex)])]), "")
