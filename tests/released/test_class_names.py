"""The classes of totora keep the names under which releases have sent and stored them.

`class_names.json` has the `module:name` of each of `encodable_classes()` in 0.7.0, with its other names in earlier releases.
"""

import dataclasses
import json
import pkgutil
import sys
from enum import Enum
from importlib import import_module
from pathlib import Path
from typing import get_args, get_origin, get_type_hints

import msgspec
import pytest

import totora
from totora.class_names import class_encoded_as, encoded_name
from totora.raft.wire.exceptions import Raised, class_on_node, decode_typed, encode_exception, encode_typed
from totora.schema.entry_types import json_schema_digest

RECORDED = json.loads(Path(__file__).with_name("class_names.json").read_text())
PUBLIC = "totora", "totora.objects", "totora.etcd", "totora.sqlite", "totora.stored"


def is_record(kind):
    return dataclasses.is_dataclass(kind) or issubclass(kind, Enum | msgspec.Struct | tuple | str)


def subclasses_of(kind):
    found = {each for child in kind.__subclasses__() for each in (child, *subclasses_of(child))}
    return {each for each in found if each.__module__.startswith("totora.")}


def encodable_classes():
    """All exceptions, and the records that users can get: public ones, results of built-in objects, and their fields."""
    for module in pkgutil.walk_packages(totora.__path__, "totora."):
        name = module.name.rpartition(".")[2]
        if module.name.startswith(
            "totora.django"
        ):  # It has no such class, and not every environment has Django.
            continue
        if name != "__main__" and not name.startswith("posix_" if sys.platform == "win32" else "windows_"):
            import_module(module.name)
    bases = [Exception]
    for base in bases:
        bases += base.__subclasses__()
    found = {each for each in bases if each.__module__.startswith("totora.")}
    hints = [getattr(module, name) for module in map(import_module, PUBLIC) for name in module.__all__]
    for kind in subclasses_of(totora.Replicated):
        if kind.__name__ in RECORDED["built-in objects"]:
            methods = (each.function for each in vars(kind).values() if hasattr(each, "function"))
            hints += (get_type_hints(each).get("return") for each in methods)
    for hint in hints:
        hints += get_args(hint)
        kind = get_origin(hint) or hint
        is_own = isinstance(kind, type) and kind.__module__.startswith("totora.")
        if is_own and is_record(kind) and kind not in found:
            found.add(kind)
            hints += get_type_hints(kind).values()
    return found


@pytest.mark.slow
def test_each_class_has_its_released_name_or_a_fixed_one():
    classes = encodable_classes()
    named = {encoded_name(kind): kind for kind in classes}
    assert len(named) == len(classes), "two classes have the same name"
    assert not RECORDED["names"].keys() - named.keys(), "give each moved class this name with @encoded_as"
    new = named.keys() - RECORDED["names"].keys()
    assert not [name for name in new if class_encoded_as(name) is None], "a new class needs @encoded_as"
    for name, kind in named.items():
        if issubclass(kind, Exception):
            assert msgspec.msgpack.decode(encode_typed(kind)) == ["class", name]
        for each in name, *RECORDED["names"].get(name, ()):
            assert class_on_node(Raised(0, each, "")) is kind


def test_page_has_its_released_encoding():
    page, released = totora.Page([1], None, None), bytes.fromhex(RECORDED["page"])
    assert encode_typed(page) == released
    assert decode_typed(released) == page


def test_subclass_has_its_own_name():
    class Own(import_module("totora.etcd").EtcdError):
        def __init__(self):
            pass

    assert encode_exception(0, Own()).kind == f"{__name__}:{Own.__qualname__}"


def entry_type_with_equal_names():
    return tuple[totora.Stale, msgspec.defstruct("Stale", [("days", int)], module="shop")]


def test_fingerprint_with_equal_class_names_is_the_released_one():
    assert json_schema_digest(entry_type_with_equal_names()).hex() == RECORDED["fingerprint"]
