"""Copies of arguments, for calls that are encoded or executed after they were made.

The caller may change the originals then.

A copy has the same classes and the same encoding, and no constructor or validator runs again. Decoding would not give
that. `deepcopy` is several times slower, and also copies or fails at things that are not sent, such as locks and files.
"""

from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from enum import Enum
from functools import partial
from typing import Any, Final, NoReturn

from msgspec import Struct

from ..errors import InvalidRequest
from .depth import TOO_DEEP
from .models import is_model
from .type_info import SetField, fields_of, set_field

CONSTANT: Final[frozenset[type]] = frozenset((str, int, float, bool, bytes, type(None)))
_are_constant: Final = CONSTANT.issuperset
_BASES: Final = (OrderedDict, defaultdict, dict, list, tuple, set, frozenset)


def with_copies[R](
    function: Callable[..., R], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Callable[[], R]:
    """Return a function that calls `function` with copies of these arguments, which are made now.

    If they cannot be copied, that call raises InvalidRequest.
    """
    if _are_constant(map(type, args)) and _are_constant(map(type, kwargs.values())):
        return partial(function, *args, **kwargs)
    try:
        return partial(function, *copied(args), **copied(kwargs))
    except InvalidRequest as error:
        return partial(_raise, error)


def _raise(error: Exception) -> NoReturn:
    raise error


def copied[T](value: T) -> T:
    """Copy the containers and records in a value. Raises InvalidRequest if it is too deep or contains itself."""
    try:
        result: T = _copy(value)
    except RecursionError:
        raise InvalidRequest(f"an argument {TOO_DEEP}") from None
    return result


def copied_if_mutable[T](value: T) -> T:
    """Copy a value only if a part of it can change, so that a constant stays the same object for a test with `is`.

    A value that is nested too deeply or contains itself is not copied either.
    """
    try:
        return copied(value) if _is_mutable(value) else value
    except InvalidRequest, RecursionError:
        return value


def _is_mutable(value: Any) -> bool:
    """Whether a value is or contains a mutable collection or record."""
    kind: Any = type(value)
    if kind in CONSTANT or issubclass(kind, Enum):
        return False
    if issubclass(kind, tuple | frozenset):
        return any(map(_is_mutable, value))
    if issubclass(kind, (*_BASES, deque, bytearray, memoryview)):
        return True
    if kind is frozendict:
        return any(map(_is_mutable, value.items()))
    if is_frozen(kind):
        return any(_is_mutable(getattr(value, name, None)) for name in fields_of(kind))
    return bool(fields_of(kind)) or is_model(kind)


def is_frozen(kind: type) -> bool:
    """Whether this is a frozen struct or dataclass."""
    options = getattr(kind, "__struct_config__", None) or getattr(kind, "__dataclass_params__", None)
    return options is not None and bool(options.frozen)


def _copy(value: Any) -> Any:
    kind: Any = type(value)
    if kind in CONSTANT:
        return value
    if kind is dict:
        duplicate = {}
        for key, inner in value.items():
            duplicate[key if type(key) in CONSTANT else _copy(key)] = (
                inner if type(inner) in CONSTANT else _copy(inner)
            )
        return duplicate
    if kind in (list, tuple, set, frozenset):
        return kind(value) if _are_constant(map(type, value)) else kind(map(_copy, value))
    if kind is frozendict:
        # basedpyright's stub of `frozendict` wrongly declares an `__init__` without parameters.
        return frozendict(_copy(dict(value)))  # pyright: ignore[reportCallIssue]
    if kind is deque:
        return deque(map(_copy, value), value.maxlen)
    if issubclass(kind, Enum):
        return value
    if issubclass(kind, _BASES):
        try:
            return _copy_of_subclass(value)
        except TypeError:  # The subclass is written in C, and read-only like `time.struct_time`.
            return value
    if issubclass(kind, bytearray | memoryview):
        return bytes(value) if kind is memoryview else bytearray(value)
    return _copy_of_model(value) if is_model(kind) else with_fields(value, _copy)


def _copy_of_model(value: Any) -> Any:
    """Copy a pydantic model and its fields.

    This goes through `__dict__`, because the attributes of deprecated fields warn when they are read, and cannot be
    assigned.
    """
    if (duplicate := copy(value)) is not value:
        fields = vars(duplicate)
        for name in fields.keys() & fields_of(type(value)):
            fields[name] = _copy(fields[name])
    return duplicate


def _copy_of_subclass(value: Any) -> Any:
    """Copy an instance of a subclass of a built-in collection.

    Like the encoder, this uses only methods of the base class. Those of the subclass may have other parameters, or side
    effects.
    """
    kind: Any = type(value)
    base: Any = next(each for each in _BASES if issubclass(kind, each))
    items = _copy(list(base.items(value) if issubclass(kind, dict) else base.__iter__(value)))
    duplicate = base.__new__(kind, items)
    if base is OrderedDict:
        for key, inner in items:
            base.__setitem__(duplicate, key, inner)
    elif base is defaultdict:
        base.__init__(duplicate, value.default_factory, items)
    elif base not in (tuple, frozenset):
        base.__init__(duplicate, items)
    if kind.__dictoffset__:
        vars(duplicate).update(vars(value))
    return duplicate


def with_fields(value: Any, convert: Callable[[Any], Any], assign: SetField = set_field) -> Any:
    """Return a copy of a record with converted fields. Any other value is returned as it is."""
    names = fields_of(type(value))
    if not names or (duplicate := copy(value)) is value:
        return value
    if isinstance(value, Struct) and value.__struct_config__.dict:
        vars(duplicate).update(vars(value))  # msgspec copies only the fields.
    for name in names:
        field = getattr(value, name, None)
        if (converted := convert(field)) is not field:
            assign(duplicate, name, converted)
    return duplicate
