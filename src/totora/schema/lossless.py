"""Checks for values that would lose data when they are encoded and decoded again.

msgspec encodes all fields of an instance of a subclass, but decodes it as the class in the annotation. It converts
times to UTC. Each type is examined once. Values are checked only if their type can lose data, and most types cannot.
"""

from collections.abc import Iterable, Sequence
from types import UnionType
from typing import Any, Final, Union, cast, get_args, get_origin

import msgspec
from msgspec import inspect as mi
from msgspec import structs

from .generics import VARIABLE
from .models import is_model
from .type_info import MAPS, class_of, fields_of, type_info, walk


class LossCheck:
    """Checks values of one type for data that would be lost.

    records: the classes with fields in the type.
    variables: the names of the type variables in the type.
    is_replayed: the check may run in a command that every node executes. Its verdicts and messages are then the outcome
        of stored entries, and must stay the same in all releases. So it does not look into a `frozendict`.
    """

    def __init__(self, records: Iterable[type], variables: Iterable[str], *, is_replayed: bool) -> None:
        self._is_replayed = is_replayed
        self._records = frozenset(records)
        self._variable = next(iter(variables), None)

    def __call__(self, value: Any, path: str = "") -> None:
        """Raise ValueError, with the place in the value and the remedy, if encoding and decoding would lose a part of
        it.
        """
        if type(value) in _PLAIN:
            return
        if isinstance(value, dict if self._is_replayed else MAPS):
            for key, inner in value.items():
                self(inner, f"{path}[{key!r}]")
        elif isinstance(value, list | tuple | set | frozenset):
            for index, inner in enumerate(value):
                self(inner, f"{path}[{index}]")
        elif names := fields_of(type(value)):
            self._check_class(type(value), path)
            for name in names:
                self(getattr(value, name, None), f"{path}.{name}" if path else name)
        elif getattr(value, "tzinfo", None) is not None:
            check_zone(value, path)

    def _check_class(self, kind: type, path: str) -> None:
        known = next((base for base in kind.__mro__ if base in self._records), None)
        if known is None:
            if self._variable is not None:
                raise ValueError(
                    f"{_quoted(path)}is of class {kind.__name__}, and would arrive as a dictionary: derive a class that "
                    f"says what {self._variable} is"
                )
            return
        lost = [name for name in fields_of(kind) if name not in fields_of(known)]
        if lost:
            advice = "" if self._is_replayed else f". {union_advice(known)}"
            raise ValueError(
                f"{_quoted(path)}is of class {kind.__name__}, and would arrive as {known.__name__}, without {lost[0]!r}: "
                f"name {kind.__name__} in the annotation{advice}"
            )


_PLAIN: Final = frozenset((int, str, bytes, float, bool, type(None)))


def union_advice(annotated: type) -> str:
    """Return a sentence that says how to write a union of this record class with another one."""
    if is_model(annotated):
        name = annotated.__name__.lower()
        return (
            "A union of pydantic models needs a field with a different value in each of them, such as "
            f"`kind: Literal[{name!r}] = {name!r}`"
        )
    return "A union of records needs structs with tag=True"


def _quoted(path: str) -> str:
    return f"`{path}` " if path else "it "


def check_zone(value: Any, path: str) -> None:
    """Raise ValueError if a datetime or a time would lose its time zone when it is encoded.

    A zone counts as UTC only if its offset is always 0, unlike London's.
    """
    try:
        offset = value.tzinfo.utcoffset(None)
    except Exception:
        # A user's subclass of `tzinfo` may not accept None in place of a datetime.
        offset = None
    if hasattr(value, "astimezone"):
        if offset is None or offset:
            raise ValueError(
                f"{_quoted(path)}is in time zone {value.tzinfo}, and would arrive in UTC: pass it with "
                ".astimezone(datetime.UTC)"
            )
    elif offset is None:
        # Encoding keeps the fixed offset of a `time`, so only a zone without one is refused.
        raise ValueError(
            f"{_quoted(path)}is in time zone {value.tzinfo}, and would arrive without it: pass a time without a zone"
        )


class Losses(msgspec.Struct, frozen=True):
    """The checks that find out whether an entry of one type would lose data when it is encoded and decoded.

    exact: the type for a trial decoding. It is the entry type, but its structs forbid unknown fields. This finds
        instances of subclasses without a check of each value.
    checks: the checks for entries of these classes.
    rest: the check for all other entries, or None if they cannot lose data.
    whole: the check that explains why an entry was rejected.
    """

    exact: Any
    checks: dict[type, LossCheck]
    rest: LossCheck | None
    whole: LossCheck


def losses_of(entry_type: Any, *, are_calls: bool = False, is_replayed: bool = False) -> Losses:
    """Create the checks for an entry type. Raises TypeError or NameError if msgspec does not support the type.

    are_calls: entries are never instances of subclasses.
    is_replayed: see `LossCheck`.
    """
    members = get_args(entry_type) if get_origin(entry_type) in (Union, UnionType) else (entry_type,)
    exact: list[Any] = []
    checks: dict[type, LossCheck] = {}
    rest: list[mi.Type] = []
    whole: list[mi.Type] = []
    for member in members:
        info = type_info(member)
        found = list(walk(info))
        whole += found
        if isinstance(info, mi.StructType) and not hasattr(info.cls, "__post_init__"):
            exact.append(member if are_calls else _exact(member, info))
            if check := _check_if_lossy(found[1:], found, is_replayed):
                checks[class_of(info)] = check
        else:
            exact.append(member)
            rest += found
    check_of_rest = _check_if_lossy(rest, rest, is_replayed)
    return Losses(Union[tuple(exact)], checks, check_of_rest, _check_of(whole, is_replayed))  # noqa: UP007


_RECORDS: Final = (mi.StructType, mi.DataclassType)


def _exact(member: Any, info: mi.StructType) -> type[msgspec.Struct]:
    """Create a struct with the same encoding that forbids unknown fields."""
    fields = [
        (field.name, field.type) if field.required else (field.name, field.type, None)
        for field in structs.fields(member)
    ]
    return msgspec.defstruct(
        info.cls.__name__,
        fields,
        rename={field.name: field.encode_name for field in info.fields},
        tag_field=info.tag_field,
        tag=info.tag,
        array_like=info.array_like,
        forbid_unknown_fields=True,
        kw_only=True,
    )


def _check_if_lossy(
    reasons: Sequence[mi.Type], found: Sequence[mi.Type], is_replayed: bool
) -> LossCheck | None:
    """Create a check for the types in `found`, or None if no type in `reasons` can lose data."""
    if not any(
        isinstance(info, (*_RECORDS, mi.DateTimeType, mi.TimeType)) or _variable(info) for info in reasons
    ):
        return None
    return _check_of(found, is_replayed)


def _check_of(found: Sequence[mi.Type], is_replayed: bool) -> LossCheck:
    records = [class_of(info) for info in found if isinstance(info, _RECORDS)]
    return LossCheck(records, filter(None, map(_variable, found)), is_replayed=is_replayed)


def _variable(info: mi.Type) -> str | None:
    extra = info.extra if isinstance(info, mi.Metadata) else None
    return None if extra is None else cast("str | None", extra.get(VARIABLE))
