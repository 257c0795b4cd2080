"""Translates the annotation of a field of a pydantic model to one that msgspec supports."""

import sys
from collections.abc import Callable
from datetime import date, datetime
from enum import Enum, EnumType
from types import UnionType
from typing import Annotated, Any, Final, Literal, Union, cast, get_args, get_origin

_VALUE_TYPES: Final[dict[str, Any]] = {
    "EmailStr": str,
    "JsonValue": Any,
    **dict.fromkeys(("PastDate", "FutureDate"), date),
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime),
}
"""The types of pydantic that only select a validator, with the types of their values."""


class StandIn(type):
    """A placeholder class for the annotation `hint`, which makes msgspec pass the values to its `dec_hook`."""

    hint: Any

    def __instancecheck__(cls, value: object) -> bool:
        # Every value passes, because msgspec checks with `isinstance` that the result of a `dec_hook` has this stand-in
        # type.
        return True

    def __repr__(cls) -> str:
        return repr(cls.hint)


class Scalar(StandIn):
    """The stand-in for a URL, a `SecretStr`, or an enum with `use_enum_values` in a pydantic model.

    parse: creates a value from its stored form.
    """

    parse: Callable[[Any], Any]


def union_of(*members: Any) -> Any:
    return cast(Any, Union)[members]


def is_alias(hint: Any) -> bool:
    """Whether this is an alias of a `type` statement, or the same from `typing_extensions`."""
    return type(hint).__name__ == "TypeAliasType"


def rewritten(hint: Any, replace: Callable[[Any], Any], aliases: tuple[Any, ...] = ()) -> Any:
    """Apply `replace` to each part of an annotation, the innermost first.

    aliases: the type aliases that are being expanded, so that a recursive one ends.
    """
    origin, arguments = get_origin(hint), get_args(hint)
    if is_alias(hint) and hint not in aliases and not _is_of_pydantic(hint):
        value = rewritten(hint.__value__, replace, (*aliases, hint))
        return hint if value is hint.__value__ else value
    count = 0 if origin is Literal else 1 if origin is Annotated else len(arguments)
    inner = (*(rewritten(each, replace, aliases) for each in arguments[:count]), *arguments[count:])
    generic: Any = Union if origin is UnionType else origin
    return replace(hint if inner == arguments else generic[inner])


def field_type(hint: Any, *, use_enum_values: bool) -> Any:
    """Return the type with which a field of a pydantic model is stored, without its constraints.

    Raises TypeError if a value would not equal its decoded copy.
    """
    hint = rewritten(hint, _value_type)
    return rewritten(hint, _enum_value) if use_enum_values else hint


def _is_of_pydantic(hint: Any) -> bool:
    return str(getattr(hint, "__module__", "")).startswith("pydantic.")


def _value_type(hint: Any) -> Any:
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Annotated:
        return arguments[0]
    if origin is Literal and any(isinstance(each, Enum) for each in arguments):
        return union_of(*map(type, arguments))
    if not _is_of_pydantic(hint):
        return hint
    pydantic = sys.modules["pydantic"]
    if isinstance(hint, type) and issubclass(hint, pydantic.AnyUrl | pydantic.SecretStr):
        parse = pydantic.TypeAdapter(hint, config={"url_preserve_empty_path": True}).validate_python
        return Scalar(hint.__name__, (), {"__module__": "pydantic", "hint": hint, "parse": parse})
    return _VALUE_TYPES.get(hint.__name__, hint)


def _enum_value(hint: Any) -> Any:
    if not isinstance(hint, EnumType):
        return hint
    kind: Any = hint
    # Despite `use_enum_values`, pydantic leaves a default as an enum member. Only the members of a str or int enum
    # equal their values.
    if not issubclass(hint, str | int):
        raise TypeError(f"make {kind.__name__} a StrEnum or an IntEnum, or remove use_enum_values")
    return Scalar(kind.__name__, (), {"hint": kind, "parse": lambda value: kind(value).value})


def has_text(hint: Any) -> bool:
    """Whether a result of `field_type` contains URLs or secrets, which `as_text` must convert before encoding."""
    if isinstance(hint, Scalar):
        return not isinstance(hint.hint, EnumType)
    return any(map(has_text, get_args(hint)))


def as_text(value: Any) -> Any:
    """Return a value with text in place of URLs and secrets, also inside collections."""
    kind: Any = type(value)
    if kind in (list, tuple, set, frozenset):
        return kind(map(as_text, value))
    if isinstance(value, dict):
        return dict(map(as_text, value.items()))
    if not _is_of_pydantic(kind):
        return value
    if isinstance(value, sys.modules["pydantic"].SecretStr):
        return value.get_secret_value()
    return str(value) if isinstance(value, sys.modules["pydantic"].AnyUrl) else value
