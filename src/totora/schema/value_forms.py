"""`Form`: how the values of a dictionary, set or queue are encoded. Nodes and clients compare it on connecting.

The state machine stores values as bytes, and each process decodes them with its own type. Small differences between
types are allowed, because programs change: a struct gets a field, or an int becomes a float. A value that cannot be
decoded then raises an error. But str and bytes are stored unchanged and everything else as MessagePack, so a process
that confuses the two would read wrong values without an error. A connection is therefore rejected if the two types have
no value in common.
"""

import zlib
from collections.abc import Iterator, Mapping
from enum import IntFlag
from typing import Annotated, Any, Final

import msgspec

from ..errors import ConfigurationError
from .schema import Kind, Schema
from .schema_reader import schema_of


class Form(IntFlag):
    """The encoded forms that a value can have. The numbers are part of the handshake."""

    TEXT = 1
    BYTES = 2
    NONE = 4
    BOOL = 8
    INT = 16
    FLOAT = 32
    ENCODED_TEXT = 64
    ENCODED_BYTES = 128
    LIST = 256
    RECORD = 512
    OTHER = 1_024

    def overlaps(self, other: Form) -> bool:
        """Whether a value can have both forms. TEXT and BYTES overlap, because both are stored unchanged."""
        plain = Form.TEXT | Form.BYTES
        return bool(self & other) or bool(self & plain and other & plain)

    def __str__(self) -> str:
        return " or ".join(_NAMES[form] for form in Form if form in self)


_NAMES: Final = {
    Form.TEXT: "str",
    Form.BYTES: "bytes",
    Form.NONE: "None",
    Form.BOOL: "bool",
    Form.INT: "int",
    Form.FLOAT: "float",
    Form.ENCODED_TEXT: "encoded text",
    Form.ENCODED_BYTES: "encoded bytes",
    Form.LIST: "a list",
    Form.RECORD: "a struct or dict",
    Form.OTHER: "another type",
}

_ANYTHING: Final = ~(Form.TEXT | Form.BYTES)
_TEXT_OR_NUMBER: Final = Form.ENCODED_TEXT | Form.INT | Form.FLOAT
_FORMS: Final = {
    "any": _ANYTHING,
    "None": Form.NONE,
    "bool": Form.BOOL,
    "int": Form.INT,
    "float": Form.FLOAT | Form.INT,
    "str": Form.ENCODED_TEXT,
    "bytes": Form.ENCODED_BYTES,
    "datetime": Form.ENCODED_TEXT | Form.OTHER | Form.INT | Form.FLOAT,
    "date": Form.ENCODED_TEXT,
    "time": Form.ENCODED_TEXT,
    "timedelta": _TEXT_OR_NUMBER,
    "UUID": Form.ENCODED_TEXT | Form.ENCODED_BYTES,
    "Decimal": _TEXT_OR_NUMBER,
    "Ext": Form.OTHER,
    "list": Form.LIST,
    "set": Form.LIST,
    "tuple": Form.LIST,
    "dict": Form.RECORD,
}


def form_of(value_type: Any) -> Form:
    """Return the forms that values of this type can have.

    A type without a schema can have all forms except TEXT and BYTES.
    """
    if value_type is str:
        return Form.TEXT
    if value_type is bytes:
        return Form.BYTES
    try:
        schema = schema_of(value_type)
    except ConfigurationError:
        return _ANYTHING
    return _form(schema, schema.kind)


def _form(schema: Schema, kind: Kind) -> Form:
    if isinstance(kind, int):
        return Form.LIST if schema.records[kind].in_order else Form.RECORD
    if isinstance(kind, str):
        return _FORMS.get(kind, _ANYTHING)
    if kind.kind == "union":
        return _joined(_form(schema, member) for member in kind.of)
    if kind.kind == "values":
        return _joined(map(_form_of_value, kind.values))
    return _FORMS.get(kind.kind, _ANYTHING)


def _form_of_value(encoded: str) -> Form:
    value = msgspec.json.decode(encoded)
    return _FORMS["None" if value is None else type(value).__name__]


def _joined(forms: Iterator[Form]) -> Form:
    found = Form(0)
    for form in forms:
        found |= form
    return found


# -- in a handshake

OBJECTS_MAX: Final = 32
"""The most objects whose kinds of values a handshake describes. Further objects are not compared."""

_ENTRY_BYTES: Final = 6

FORMS_BYTES_MAX: Final = OBJECTS_MAX * _ENTRY_BYTES

type Forms = Annotated[bytes, msgspec.Meta(max_length=FORMS_BYTES_MAX)]
"""For each object, the checksum of its name (4 bytes) and the form of its values (2 bytes)."""


def encode_forms(forms: Mapping[str, Form]) -> bytes:
    """Encode the kinds of values (`Form`) that the objects store, for a handshake.

    forms: by the name of the object.
    """
    entries = [
        zlib.crc32(name.encode()).to_bytes(4, "big") + int(form).to_bytes(2, "big")
        for name, form in sorted(forms.items())
    ]
    return b"".join(entries[:OBJECTS_MAX])


def conflict(forms: Mapping[str, Form], other: bytes) -> tuple[str, Form, Form] | None:
    """Find the first object whose values have no common form in the two processes. Returns its name and both forms.

    other: the encoded forms of the other process.
    """
    entries = [other[offset : offset + _ENTRY_BYTES] for offset in range(0, len(other), _ENTRY_BYTES)]
    theirs = {entry[:4]: int.from_bytes(entry[4:], "big") for entry in entries if len(entry) == _ENTRY_BYTES}
    for name, form in sorted(forms.items()):
        peer_form = Form(theirs.get(zlib.crc32(name.encode()).to_bytes(4, "big"), 0) & _KNOWN)
        if peer_form and not form.overlaps(peer_form):
            return name, form, peer_form
    return None


_KNOWN: Final = int(Form.TEXT | Form.BYTES | _ANYTHING)
