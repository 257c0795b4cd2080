"""Base class of messages: the annotations of a class are the fields of its protobuf definition.

    class PutRequest(Message):
        key: Annotated[bytes, 1] = b""
        lease: Annotated[int, 3] = 0
        prev_kv: Annotated[bool, 4] = False

An annotation contains the number of the field, and its name in the definition if that differs. So one definition serves
the type checkers, protobuf (`protobuf`) and JSON (`gateway_json`).
"""

from enum import Enum, IntEnum
from functools import cache
from types import UnionType
from typing import Annotated, Any, Final, NamedTuple, Union, get_args, get_origin, get_type_hints

import msgspec


class Message(msgspec.Struct):
    """Base class of messages. Every field has a default: the value of a field that is not sent.

    A value of None means that the field is absent. Only messages and members of a `oneof` have this default.
    """


class InvalidMessage(ValueError):
    """The data is no message of the expected type. The text contains the reason."""


class Kind(Enum):
    """The types that fields can have."""

    INT = "int64"
    UINT = "uint64"
    UINT_32 = "uint32"
    ENUM = "enum"
    BOOL = "bool"
    BYTES = "bytes"
    TEXT = "string"
    MESSAGE = "message"


UNSIGNED: Final = Kind.UINT
"""Marks the annotation of a `uint64` field: `Annotated[int, 1, UNSIGNED]`."""

UNSIGNED_32: Final = Kind.UINT_32
"""Marks the annotation of a `uint32` field."""


class Field(NamedTuple):
    """A field of a message.

    name: the attribute of the class.
    label: the name in the protobuf definition, which JSON uses.
    content: the type of a message or an enumeration.
    is_list: whether it is a repeated field.
    is_optional: whether None means that the field is absent. Otherwise the default value does.
    """

    name: str
    label: str
    number: int
    kind: Kind
    content: Any
    is_list: bool
    is_optional: bool


_KINDS: Final = {int: Kind.INT, bool: Kind.BOOL, bytes: Kind.BYTES, str: Kind.TEXT}


@cache
def fields_of(kind: type[Message]) -> tuple[Field, ...]:
    """Return the fields of a message type, in the order of its attributes."""
    hints = get_type_hints(kind, include_extras=True)
    return tuple(_field(name, hints[name]) for name in kind.__struct_fields__)


def _field(name: str, hint: Any) -> Field:
    assert get_origin(hint) is Annotated, f"{name} needs a number"
    content, *marks = get_args(hint)
    number = next(mark for mark in marks if isinstance(mark, int))
    label = next((mark for mark in marks if isinstance(mark, str)), name)
    is_optional = get_origin(content) in (UnionType, Union)
    if is_optional:
        content = get_args(content)[0]
    is_list = get_origin(content) is list
    if is_list:
        (content,) = get_args(content)
    if issubclass(content, Message):
        kind = Kind.MESSAGE
    elif issubclass(content, IntEnum):
        kind = Kind.ENUM
    else:
        kind = next((mark for mark in marks if isinstance(mark, Kind)), _KINDS[content])
    return Field(name, label, number, kind, content, is_list, is_optional)
