"""A record is refused for a `TypedDict` wherever the annotation has one, and nowhere else."""

from dataclasses import dataclass, field, make_dataclass
from itertools import count, product
from typing import Annotated, Any, NamedTuple, TypedDict

import msgspec
import pytest

from totora import InvalidRequest
from totora.raft.wire.entries import EntryCodec


class Filter(TypedDict, total=False):
    user: str


@dataclass
class Login:
    user: str


def in_record(kind):
    return kind, lambda value: kind(part=value)


def in_tagged_union(hint):
    kind = msgspec.defstruct("One", [("part", hint)], tag=True)
    return kind | msgspec.defstruct("Other", [("part", Filter)], tag=True), kind


def in_plain_data(wrap, **options):
    """The caller sends plain data in place of a struct."""
    return lambda hint: (msgspec.defstruct("Box", [("part", hint)], **options), wrap)


NUMBERS = count()
PLACES = {
    "optional": lambda hint: (hint | None, lambda value: value),
    "annotated": lambda hint: (Annotated[hint, msgspec.Meta(title="part")], lambda value: value),
    "list": lambda hint: (list[hint], lambda value: [value]),
    "tuple": lambda hint: (tuple[int, hint], lambda value: (1, value)),
    "tuple of any length": lambda hint: (tuple[hint, ...], lambda value: (value,)),
    "dict": lambda hint: (dict[str, hint], lambda value: {"a": value}),
    "typed dict": lambda hint: in_record(TypedDict("Outer", {"part": hint})),
    "named tuple": lambda hint: in_record(NamedTuple("Pair", [("part", hint)])),
    # The oldest msgspec cannot describe two classes with the same module and name.
    "dataclass": lambda hint: in_record(make_dataclass(f"Box{next(NUMBERS)}", [("part", hint)])),
    "renamed field": lambda hint: in_record(msgspec.defstruct("Box", [("part", hint)], rename="upper")),
    "tagged union": in_tagged_union,
    "dict for a struct": in_plain_data(lambda value: {"PART": value}, rename="upper"),
    "list for a struct": in_plain_data(lambda value: [value], array_like=True),
    "list for a tagged struct": in_plain_data(lambda value: ["Box", value], array_like=True, tag=True),
}
PATHS = [*((name,) for name in PLACES), *product(["list", "dataclass"], PLACES)]


def encode_at(path, hint):
    """Encode a `Login` at a place with this annotation, beside a `Filter` and `Any`. Return the warnings."""
    value, warnings = Login("ann"), []
    for name in path:
        hint, wrap = PLACES[name](hint)
        value = wrap(value)
    EntryCodec(tuple[hint, Filter, Any], warn=warnings.append).encode((value, {}, 1))
    return warnings


@pytest.mark.parametrize("path", PATHS, ids=" in ".join)
def test_only_the_annotation_at_its_place_decides(path):
    with pytest.raises(InvalidRequest, match="Login arrives as Filter"):
        encode_at(path, Filter)
    (warning,) = encode_at(path, Any)
    assert "Login arrives as dict" in warning


@dataclass
class Tree:
    children: "list[Tree]" = field(default_factory=list)
    parent: "Tree | None" = None
    filter: Filter | None = None
    note: Any = None

    def __post_init__(self):
        for child in self.children:
            child.parent = self


def test_search_ends_although_a_decoded_record_refers_to_its_parent():
    warnings = []
    EntryCodec(Tree, warn=warnings.append).encode({"children": [{}], "note": Login("ann")})
    assert len(warnings) == 1
