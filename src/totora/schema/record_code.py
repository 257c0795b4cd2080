"""`RecordCode`: what the user's own code does to one record when it is decoded.

Each receiver, and each replay of the log, runs `__post_init__` again, assigns the fields through their setters, and
calls the default factories of the fields that were not sent. That code never runs on the sender's objects here. They
are only compared with decoded copies.
"""

import dataclasses
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from inspect import getattr_static, isdatadescriptor, isfunction, ismemberdescriptor
from typing import Any, Final

from .analyses import once_per_type
from .annotations import field_hints
from .contents import content_of
from .copies import CONSTANT
from .decoding import decoder_of
from .defaults import is_constant
from .depth import DEPTH_MAX
from .hook_reader import derived_attributes, names_clock_or_random
from .models import encode
from .type_info import HOOKS, RecordInfo, class_of, field_values_of, fields_of

NO_COPY: Final = object()
"""Stands for the decoded copy of a part, if that copy is not known."""


@once_per_type
def has_code(kind: Any) -> bool:
    """Whether decoding a record of this class runs a hook, a validator of attrs, or the setter of a field."""
    members = (getattr_static(kind, name, None) for name in fields_of(kind) if dataclasses.is_dataclass(kind))
    has_setter = any(isdatadescriptor(each) and not ismemberdescriptor(each) for each in members)
    has_validator = any(each.validator for each in getattr(kind, "__attrs_attrs__", ()))
    return has_setter or has_validator or any(hasattr(kind, name) for name in HOOKS)


class Compared:
    """What one search has compared so far, so that a part which many records share is compared only once.

    copies: the decoded records, by their IDs.
    """

    def __init__(self) -> None:
        self.copies: Final[dict[int, object]] = {}
        # The objects are kept with each verdict, so that no other object gets their IDs.
        self._verdicts: Final[dict[tuple[int, int], tuple[bool, object, object]]] = {}

    def differ(self, sent: object, arrived: object) -> bool:
        """Whether two values of an attribute have different contents."""
        if (key := (id(sent), id(arrived))) not in self._verdicts:
            self._verdicts[key] = content_of(sent, set()) != content_of(arrived, set()), sent, arrived
        return self._verdicts[key][0]


class RecordCode:
    """Finds what decoding changes or invents in the records of one type.

    has_code: see the function of that name.
    computed: the default factories that may give another value each time, by the names of their fields.
    """

    def __init__(self, info: RecordInfo) -> None:
        self._hint: Final = info.cls
        self._kind: Final = class_of(info)
        self._field_decoders: Final[dict[str, Callable[[bytes], Any]]] = {}
        # msgspec does not encode the private fields of an attrs class, so they are like private attributes.
        is_attrs = hasattr(self._kind, "__attrs_attrs__")
        self._encoded: Final = {
            each.name for each in info.fields if not (is_attrs and each.name.startswith("_"))
        }
        self.has_code: Final = has_code(self._kind)
        self.computed: Final = {
            each.name: each.default_factory for each in info.fields if not is_constant(each.default_factory)
        }

    def decoded(self, value: Any) -> Any:
        """Return the record as which a value arrives, or NO_COPY if that value cannot be encoded by itself."""
        try:
            return self._decode(encode(value))
        except Exception:  # For example, a result may contain a table, which only its own encoder knows.
            return NO_COPY

    @cached_property
    def _decode(self) -> Callable[[bytes], Any]:
        return decoder_of(self._hint)

    def overwritten(self, value: Any, sent: Mapping[str, Any], copy: Any, compared: Compared) -> str | None:
        """Describe a field or an attribute that is different in the decoded copy of a record, or return None.

        value: the record, or the plain data that stands in its place.
        sent: the fields that the value has.
        """
        is_record = isinstance(value, self._kind)
        arrived = field_values_of(copy)
        # For plain data, the code runs for the first time, as in a constructor. So it may normalize the parameters.
        names: Iterable[str] = sent if is_record else sent.keys() & _fields_without_parameter(self._kind)
        for name in names:
            if name in self._encoded and not self._is_same_field(name, sent[name], arrived[name]):
                return describe_overwritten(self._kind, name)
        if not is_record:
            return None
        for name in differing_attributes(value, copy, compared):
            if not _may_be_stale(copy, name) or name in self._varying(value):
                return describe_overwritten(self._kind, name)
        return None

    def invented(self, value: Any, sent: Collection[str]) -> str | None:
        """Describe a part for which each receiver would compute another value, or return None.

        value: plain data in place of a record.
        sent: the names of the fields that it has.
        """
        missing = [name for name in self.computed if name not in sent]
        if not missing and not self.has_code:
            return None
        unrepeatable = (name for name in missing if names_clock_or_random(self.computed[name]))
        name = next(unrepeatable, None) or next(self._varying(value), None)
        if name is None:
            return None
        kind = self._kind.__name__
        return f"each receiver would compute another value for {kind}.{name}: pass a {kind} in place of plain data"

    def _varying(self, value: Any) -> Iterator[str]:
        """Yield the names of the fields and attributes that differ between two decoded copies of a value."""
        one, other = self.decoded(value), self.decoded(value)
        if one is NO_COPY or other is NO_COPY:
            return
        ones, others = field_values_of(one), field_values_of(other)
        yield from (name for name in ones if name in self._encoded and not _is_same(ones[name], others[name]))
        yield from differing_attributes(one, other, Compared())

    def _is_same_field(self, name: str, sent: Any, arrived: Any) -> bool:
        """Whether a field differs at most by what decoding itself does, which makes a `Decimal` of 0.1, for example."""
        if _is_same(sent, arrived):
            return True
        try:
            if name not in self._field_decoders:
                self._field_decoders[name] = decoder_of(field_hints(self._hint)[name])
            expected = self._field_decoders[name](encode(sent))
        except (
            Exception
        ):  # As in `decoded`. A difference would not show that the user's code has changed anything.
            return True
        return _is_same(expected, arrived)


def _is_same(one: Any, other: Any) -> bool:
    """Whether two values of a field have the same data. The `==` of a record would not do, as it may ignore fields."""
    if type(one) in CONSTANT and one == other:
        return True
    with suppress(Exception):  # A hook may have put anything into a field.
        if encode(one) == encode(other):
            return True
    # The bytes also differ if a set has another order. An item of a dictionary counts as a level of its own.
    return content_of(one, set(), 2 * DEPTH_MAX) == content_of(other, set(), 2 * DEPTH_MAX)


def describe_overwritten(kind: type, name: str) -> str:
    return (
        f"{kind.__name__}.{name} would arrive with another value, because each receiver runs the __post_init__ and "
        "the setters of a record again. If you have changed the record since its creation, create it anew. "
        "An attribute that need not arrive can begin with `_`. Otherwise move that code to where the record is created, "
        'but first see "Records with __post_init__" in the manual'
    )


def differing_attributes(record: Any, copy: Any, compared: Compared) -> list[str]:
    """Return the visible attributes besides the fields that decoding has set, and that differ in the sender's record.

    An attribute that decoding does not set is no silent loss, because the receiver gets an AttributeError. One that
    refers to an enclosing record, as `line.parent` does, is left out because that record has been compared.
    """
    kind, own, arrived = type(copy), getattr(record, "__dict__", {}), getattr(copy, "__dict__", {})
    compared.copies[id(copy)] = copy
    return [
        name
        for name in arrived
        if name in own
        and own[name] is not arrived[name]
        and name not in fields_of(kind)
        and id(arrived[name]) not in compared.copies
        and (not is_exempt_attribute(kind, name) or _property_for(kind, name) is not None)
        and compared.differ(own[name], arrived[name])
    ]


def _property_for(kind: type, name: str) -> property | None:
    """Return the property through which callers see a private attribute, such as `status` for `_status`."""
    member = getattr_static(kind, name[1:], None) if name.startswith("_") else None
    return member if isinstance(member, property) else None


def _may_be_stale(copy: object, name: str) -> bool:
    """Whether an attribute follows from the fields, so that the receiver is right to compute it again.

    That also holds for a cache, which begins as None or as an empty dictionary behind a property without a setter.
    """
    shown_by, first = _property_for(type(copy), name), vars(copy)[name]
    is_empty = first is None or (type(first) is dict and not first)
    return name in derived_attributes(type(copy)) or (
        is_empty and shown_by is not None and shown_by.fset is None
    )


def is_exempt_attribute(kind: type, name: object) -> bool:
    """Whether an attribute need not arrive: it is private, or belongs to a descriptor such as a cached property."""
    if not isinstance(name, str) or name.startswith("_"):
        return True
    member = getattr_static(kind, name, None)
    return hasattr(type(member), "__get__") and not isfunction(member)


@once_per_type
def _fields_without_parameter(kind: Any) -> frozenset[str]:
    """Return the fields with `init=False`, which a caller can only assign after the constructor has run."""
    fields = (
        dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else getattr(kind, "__attrs_attrs__", ())
    )
    return frozenset(each.name for each in fields if not each.init)
