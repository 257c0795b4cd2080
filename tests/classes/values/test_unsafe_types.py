"""Types with which msgspec corrupts memory are refused before it sees them."""

import dataclasses
from collections import OrderedDict, UserString
from datetime import datetime
from decimal import Decimal
from typing import Annotated, Generic, NamedTuple, NewType, TypeVar

import msgspec
import pydantic
import pytest
from msgspec import Meta
from typing_extensions import TypeAliasType, TypedDict

from tests.classes.transactions.machines import Machine, holder, with_table
from totora import ConfigurationError, Events, Replicated, Table, command, query
from totora.objects import Dict, Queue
from totora.raft.wire.entries import EntryCodec
from totora.schema.decoding import decoder_of

pytestmark = pytest.mark.slow

T = TypeVar("T")

Count = Annotated[int, Meta(ge=0)]


@dataclasses.dataclass
class Either(Generic[T]):
    item: tuple[int, int] | T


@dataclasses.dataclass
class Inherited(Either[Count]):
    pass


def derived(base):
    return dataclasses.make_dataclass("Options", [("size", int)], bases=(base,))


UNSAFE = [
    tuple[int, int] | Count,
    tuple[int] | Annotated[float, Meta(multiple_of=2)] | None,
    tuple[int, int] | Annotated[str, Meta(min_length=1)],
    tuple[int, int] | Annotated[dict[str, int], Meta(max_length=1)],
    NewType("Pair", tuple[int, int]) | NewType("Count", Count),
    Either[Count],
    Inherited,
    *map(derived, (dict, set, OrderedDict, Exception, Decimal)),
]

AROUND = [
    lambda hint: hint,
    lambda hint: dict[str, list[hint]],
    lambda hint: TypeAliasType("Alias", hint),
    lambda hint: dataclasses.make_dataclass("Record", [("item", hint)]) | None,
    lambda hint: msgspec.defstruct("Record", [("item", hint)]),
    lambda hint: NamedTuple("Record", [("item", hint)]),
    lambda hint: TypedDict("Record", {"item": hint}),
]


@pytest.mark.parametrize("hint", UNSAFE)
def test_unsafe_type_is_found_at_every_depth(hint):
    for around in AROUND:
        with pytest.raises(TypeError, match=r"msgspec (crashes|cannot create)"):
            decoder_of(around(hint))


def with_method(mark, argument, result):
    def call(self, value: argument) -> result: ...

    return holder(members={"call": mark(call)})


def in_model(hint):
    inner = dataclasses.make_dataclass("Record", [("item", hint)])
    config = pydantic.ConfigDict(defer_build=True)
    return pydantic.create_model("Model", __config__=config, item=(inner, ...))


USES = {
    "row": lambda hint: Machine(holder(rows=Table[str, hint])),
    "key": lambda hint: Machine(holder(rows=Table[hint, int])),
    "attribute": lambda hint: Machine(holder(items=list[hint])),
    "plain attribute": lambda hint: Machine(holder(Replicated, items=list[hint])),
    "argument": lambda hint: Machine(with_method(command, hint, None)),
    "result": lambda hint: Machine(with_method(command, int, hint)),
    "argument of a query": lambda hint: Machine(with_method(query, hint, None)),
    "result of a query": lambda hint: Machine(with_method(query, int, hint)),
    "event": lambda hint: Machine(holder(members={"changes": Events(hint)})),
    "model": lambda hint: Queue(in_model(hint)),
    "job": Queue,
    "value": Dict,
    "entry": EntryCodec,
}


@pytest.mark.parametrize("use", USES.values(), ids=list(USES))
@pytest.mark.parametrize("hint", [UNSAFE[0], UNSAFE[-2]])
def test_unsafe_type_is_refused_wherever_it_is_declared(use, hint):
    with pytest.raises(ConfigurationError, match=r"msgspec (crashes|cannot create)|the keys of"):
        use(hint)


@pytest.mark.parametrize(
    "other",
    [
        int,
        Annotated[str, Meta(pattern="a")],
        Annotated[datetime, Meta(tz=True)],
        dict[str, Count],
        derived(UserString),
    ],
)
def test_similar_type_works(other):
    hint = tuple[Count, Count] | other
    assert with_table(str, hint, {"a": (1, 2)}).replica.rows["a"] == (1, 2)
