"""The defaults of fields, in the form in which schemas store and compare them."""

from types import FunctionType
from typing import Any, Final

import msgspec
from msgspec import inspect as mi

from .analyses import mark_provisional
from .models import is_model, model_data
from .type_info import fields_of, types_in

COMPUTED: Final = b""
"""The placeholder for a default that may differ between calls or processes, such as `default_factory=uuid4`."""

_EMPTY: Final = (list, dict, set, frozenset, tuple, bytearray, bytes, str, int, float, bool)


def default_of(field: mi.Field) -> bytes | None:
    """Return the encoded default of a field, COMPUTED if that may vary, or None if the field has no default."""
    factory: Any = field.default_factory
    if factory is msgspec.NODEFAULT and field.default is msgspec.NODEFAULT:
        return None
    if factory is msgspec.NODEFAULT:
        return encode_default(field.default)
    try:
        return encode_default(factory()) if is_constant(factory) else COMPUTED
    except Exception:  # The factory is a class of the user, which may need arguments or create itself.
        mark_provisional()
        return COMPUTED


def encode_default(value: object) -> bytes:
    """Encode a value in the same way in each process. Returns COMPUTED if that is not possible."""
    try:
        return msgspec.msgpack.encode(value, enc_hook=model_data, order="deterministic")
    except TypeError, ValueError, OverflowError, RecursionError:
        return COMPUTED


def is_constant(factory: Any) -> bool:
    """Whether a default factory is known to always return the same value.

    The factory is not called to find out, because it may have side effects.
    """
    if factory is msgspec.NODEFAULT or getattr(factory, "__origin__", factory) in _EMPTY:
        return True
    # A function counts as constant if it uses no names or variables, as in `lambda: ["read"]`.
    if isinstance(factory, FunctionType):
        code = factory.__code__
        is_nested = any(isinstance(each, type(code)) for each in code.co_consts)
        return not (code.co_names or code.co_freevars or code.co_varnames or is_nested)
    if not isinstance(factory, type) or not fields_of(factory):
        return False
    if is_model(factory) or hasattr(factory, "__post_init__") or hasattr(factory, "__attrs_post_init__"):
        return False
    fields = [field for info in types_in(factory)[:1] for field in getattr(info, "fields", ())]
    return bool(fields) and all(is_constant(field.default_factory) for field in fields)


def are_equal(one: bytes | None, other: bytes | None) -> bool:
    """Whether two encoded values are equal, like 1 and 1.0, or dictionaries in another order."""
    if one == other or not one or not other:
        return one == other
    try:
        return bool(msgspec.msgpack.decode(one) == msgspec.msgpack.decode(other))
    except TypeError, ValueError:  # Records that are keys cannot be decoded without their type.
        return False


def format_default(default: bytes | None) -> str:
    """Return a default as text, for messages."""
    if default is None:
        return "unset"
    return repr(msgspec.msgpack.decode(default)) if default else "computed"
