"""Exceptions keep their class and the types of their values, and no message causes an import."""

import sys
from collections import defaultdict
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal, InvalidOperation
from http import HTTPStatus
from subprocess import CalledProcessError
from types import ModuleType
from uuid import UUID

import pydantic
import pytest
from msgspec.structs import replace

from totora import RemoteError
from totora.raft.wire.exceptions import ANY_EXCEPTION, decode_exception, encode_exception

PACKAGES = frozenset((ANY_EXCEPTION, "tests"))


@dataclass(frozen=True)
class Booking:
    id: UUID


class Plain(Exception):
    def __init__(self, value):
        super().__init__("refused", value)
        self.value = value

    @dataclass(slots=True)
    class Nested(Exception):
        value: object


@dataclass(frozen=True)
class Frozen(Exception):
    value: object


def sent(error, **changed):
    return decode_exception(replace(encode_exception(0, error), **changed), PACKAGES)


VALUES = [
    1,
    float("nan"),
    b"a",
    None,
    UUID(int=1),
    Decimal("1.50"),
    HTTPStatus.CONFLICT,
    Booking(UUID(int=2)),
]
VALUES += [date(2030, 1, 2), datetime(2030, 1, 2, tzinfo=UTC), timedelta(seconds=1), ("list", ())]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Plain, Plain.Nested, Frozen, KeyError])
def test_values_keep_their_types(kind):
    for one in VALUES:
        for value in one, [one], (one,), {one}, frozenset((one,)), {one: [one]}:
            error = kind(value)
            arrived = sent(sent(error))
            assert type(arrived) is kind
            assert repr(arrived.args) == repr(error.args)
            assert repr(getattr(arrived, "value", 0)) == repr(getattr(error, "value", 0))


def test_class_of_another_package():
    error = CalledProcessError(3, ("a", Booking(UUID(int=0))))
    arrived = decode_exception(encode_exception(0, error), PACKAGES - {"tests"})
    assert type(arrived) is CalledProcessError
    assert arrived.cmd == ("a", {"id": str(UUID(int=0))}), "records of unrelated packages are not created"


def test_unencodable_attribute_is_left_out():
    error = Plain(UUID(int=1))
    error.other = object()
    assert vars(sent(error)) == {"value": UUID(int=1)}


@pytest.mark.parametrize(
    "kind", ["unloaded:E", "lazy:E", "builtins:print", "builtins:SystemExit", ":", "sys:path.x"]
)
def test_unknown_class_imports_nothing(kind, tmp_path, monkeypatch):
    (tmp_path / "unloaded.py").write_text("class E(Exception): ...")
    monkeypatch.syspath_prepend(tmp_path)
    lazy = ModuleType("lazy")
    lazy.__getattr__ = lambda name: getattr(__import__("unloaded"), name)
    monkeypatch.setitem(sys.modules, "lazy", lazy)
    assert type(sent(KeyError(1), kind=kind)) is RemoteError
    assert "unloaded" not in sys.modules


@pytest.mark.parametrize("kind", ["builtins:KeyError", "unloaded:E"])
def test_notes_arrive_even_if_the_class_is_unknown(kind):
    error = KeyError(1)
    assert not hasattr(sent(error, kind=kind), "__notes__")
    error.add_note("Use quotes.")
    assert sent(error, kind=kind).__notes__ == ["Use quotes."]


def test_stored_result_keeps_remote_line():
    with pytest.raises(ValueError, match="invalid") as raised:
        int("a")
    assert "in test_stored_result_keeps_remote_line" in str(sent(sent(raised.value)).__cause__)


def test_error_that_lists_itself():
    """Django's ValidationError has this structure."""
    inner = Plain("taken")
    inner.error_list = [inner]
    for arrived in sent(inner), *sent(Plain({"seat": [inner]})).value["seat"]:
        assert vars(arrived) == {"value": "taken", "error_list": [arrived]}


def test_validation_error_of_pydantic():
    with pytest.raises(pydantic.ValidationError) as raised:
        pydantic.TypeAdapter(dict[str, list[pydantic.PositiveInt]]).validate_python({"a": [0, object()]})
    arrived = sent(sent(raised.value))
    brief = {"include_url": False, "include_context": False, "include_input": False}
    assert (arrived.title, arrived.errors(**brief)) == (raised.value.title, raised.value.errors(**brief))


def test_nested_exceptions():
    group = ExceptionGroup("several", [Plain(1), KeyError("a")])
    group.exceptions[0].group = group
    arrived = sent(group)
    assert repr(arrived) == repr(group)
    assert vars(arrived.exceptions[0]) == {"value": 1}


class Detail(str):
    """Like the ErrorDetail of Django REST framework."""

    __slots__ = ("__dict__",)


def test_subclasses_of_str_and_dict():
    detail = Detail("taken")
    detail.code = "conflict"
    arrived = sent(sent(Plain(defaultdict(list, seat=[detail, UUID(int=1)]))))
    assert arrived.value == {"seat": ["taken", UUID(int=1)]}
    assert arrived.value["seat"][0].code == "conflict"
    unrelated = decode_exception(encode_exception(0, KeyError(detail)), frozenset())
    assert type(unrelated.args[0]) is str


class FrozenDetail(str):
    __slots__ = ("code", "source")

    def __setattr__(self, name, value):
        raise AttributeError(name)


@pytest.mark.parametrize("kind", [Detail, FrozenDetail])
def test_text_keeps_its_simple_attributes(kind):
    detail = kind("taken")
    object.__setattr__(detail, "code", HTTPStatus.CONFLICT)
    for source in object(), detail:
        object.__setattr__(detail, "source", source)
        arrived = sent(sent(Plain(detail))).value
        assert (type(arrived), arrived, arrived.code) == (kind, "taken", HTTPStatus.CONFLICT)


def test_error_of_decimal():
    with pytest.raises(InvalidOperation) as raised:
        Decimal("1,50")
    assert repr(sent(sent(raised.value))) == repr(raised.value)
