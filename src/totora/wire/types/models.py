"""The fields of pydantic 2 models, and their encoding. Nothing here imports pydantic.

A model is encoded like a dataclass, with one more key for the fields that are not in `model_fields_set`.
Aliases, serializers and constraints belong to its JSON form and its validation, so they play no part.
"""

from __future__ import annotations

import sys
from datetime import date, datetime
from enum import EnumType
from functools import lru_cache
from types import UnionType
from typing import Annotated, Any, Final, Union, get_args, get_origin

import msgspec

from .evolution import evolution_of

__all__ = [
    "UNSET_KEY",
    "encode",
    "encode_member",
    "field_values",
    "first_names",
    "is_model",
    "model_data",
    "model_hints",
]

UNSET_KEY: Final = "__unset__"

_VALUE_TYPES: Final[dict[str, Any]] = {
    "EmailStr": str,
    "JsonValue": Any,
    **dict.fromkeys(("PastDate", "FutureDate"), date),
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime),
}
"""The types of pydantic that only select a validator, with the types of their values."""


def is_model(kind: Any) -> bool:
    """Whether this is a subclass of the `BaseModel` of pydantic 2."""
    base = getattr(sys.modules.get("pydantic.main"), "BaseModel", None)
    return isinstance(kind, type) and base in kind.__mro__[1:] and hasattr(base, "model_rebuild")


@lru_cache(maxsize=1_024)
def model_hints(model: Any) -> dict[str, Any]:
    """The type of each field of a model. Raises TypeError if the fields do not describe all of its data."""
    name = model.__name__
    try:
        model.model_rebuild()
    except NameError as error:
        raise TypeError(
            f"{name} refers to the unknown name {error.name!r}: define it in the module"
        ) from error
    if private := model.__private_attributes__:
        raise TypeError(f"{name}.{min(private)} is a private attribute: make it a field with exclude=True")
    if model.model_config.get("extra") == "allow":
        raise TypeError(f"{name} has extra='allow': keep such values in a field of type dict")
    if model.__pydantic_generic_metadata__["parameters"]:
        raise TypeError(f"{name} is generic: name its type arguments")
    hints = {field: _value_type(info.annotation) for field, info in model.model_fields.items()}
    for field in hints if model.model_config.get("use_enum_values") else ():
        if _has_enum(hints[field]):
            raise TypeError(f"{name}.{field} would arrive as an enum member: remove use_enum_values")
    return hints


def _has_enum(hint: Any) -> bool:
    return isinstance(hint, EnumType) or any(map(_has_enum, get_args(hint)))


def _value_type(hint: Any) -> Any:
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Annotated:
        return _value_type(arguments[0])
    if getattr(hint, "__module__", "").startswith("pydantic."):
        return _VALUE_TYPES.get(hint.__name__, hint)
    inner = tuple(map(_value_type, arguments))
    generic: Any = Union if origin is UnionType else origin
    return hint if inner == arguments else generic[inner]


@lru_cache(maxsize=1_024)
def first_names(model: Any) -> dict[str, str]:
    """The name of each field before it was renamed. Raises TypeError like `model_hints`."""
    renamed = evolution_of(model).renamed
    return {name: renamed.get(name, name) for name in model_hints(model)}


def field_values(value: Any) -> dict[str, Any]:
    """The fields of a model, as an `enc_hook` of msgspec. Raises TypeError for other values."""
    kind: Any = type(value)
    if not is_model(kind):
        msgspec.msgpack.encode(value)  # Raises the usual error, whose text replicas may compare.
    names, values = model_hints(kind), vars(value)
    if value.model_extra:
        raise TypeError(f"{kind.__name__} has the extra field {min(value.model_extra)!r}")
    try:
        return {name: values[name] for name in names}
    except KeyError as error:
        raise TypeError(f"{kind.__name__} has no value for the field {error}") from None


def model_data(value: Any) -> dict[str, Any]:
    """`field_values`, and the names of those that were not set."""
    data = field_values(value)
    if unset := data.keys() - value.model_fields_set:
        data[UNSET_KEY] = sorted(map(first_names(value.__class__).__getitem__, unset))
    return data


encode: Final = msgspec.msgpack.Encoder(enc_hook=model_data).encode
"""Encodes a value of the user."""

encode_member: Final = msgspec.msgpack.Encoder(enc_hook=field_values).encode
"""The same for a value that is compared by its bytes. Equal models may differ in `model_fields_set`."""
