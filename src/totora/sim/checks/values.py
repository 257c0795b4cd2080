"""Compares the contents of any two values, and names the place where they differ."""

import enum
import math
from collections.abc import Iterator, Mapping, Sequence, Set
from contextlib import suppress
from copy import copy
from inspect import getattr_static
from types import NoneType
from typing import Any, Final, Literal, cast

import msgspec

from ...schema.defaults import default_of
from ...schema.models import is_model
from ...schema.type_info import field_values_of, fields_of, types_in
from ...state.determinism.checking import checking_side
from ...state.machine.listing import is_replica

type Plain = dict[str, Any] | list[Any] | str | int | float | bool | None

type Additions = Literal["none", "omitted", "all"]
"""Which fields with their default value only one of two records may have, because a release has added them.

"omitted" allows those that the encoding leaves out, as it does for a struct with `omit_defaults`.
"""

_SCALARS: Final = (enum.Enum, NoneType, int, str, float, bytes, bytearray, memoryview, type)


def plain(value: Any, above: tuple[int, ...] = ()) -> Plain:
    """Convert a value to JSON data that is equal for equal contents. The order of sets and dictionaries does not matter."""
    if isinstance(value, _SCALARS) or _is_function(value):
        return _scalar(value)
    if id(value) in above:
        return "itself"
    above = (*above, id(value))
    if hasattr(type(value), "__totora_compared__"):
        value = value.__totora_compared__()
    if not is_replica(value):
        if isinstance(value, Set):
            return dict.fromkeys(sorted(_inner(value, above)), True)
        if isinstance(value, Sequence):
            items = [plain(member, above) for member in value]
            return _NamedItems(value, items) if hasattr(value, "_field_defaults") else items
    inner = {step: plain(each, above) for step, each in _inner(value, above).items()}
    return inner if isinstance(value, Mapping) else _Attributes(value, inner)


class _Attributes(dict[str, Any]):
    """The attributes of an object, converted by `plain`. A missing attribute falls back to the default in its class."""

    def __init__(self, value: object, inner: dict[str, Plain]) -> None:
        super().__init__({"": type(value).__qualname__, **inner})
        self._kind = _class_with_defaults(value)

    def __missing__(self, step: str) -> Plain:
        default = _default(self._kind, step)
        if default is msgspec.NODEFAULT:
            raise KeyError(step)
        return plain(default)

    def is_addition(self, step: str, additions: Additions) -> bool:
        """Whether the attribute at `step` has its default, and `additions` allows another object to lack it."""
        omits_defaults = getattr(getattr(self._kind, "__struct_config__", None), "omit_defaults", False)
        if additions == "none" or (additions == "omitted" and not omits_defaults):
            return False
        default = _field_default(self._kind, step)
        return default is not msgspec.NODEFAULT and difference(self[step], plain(default)) is None


class _NamedItems(list[Any]):
    """The items of a named tuple, converted by `plain`."""

    def __init__(self, value: Any, items: list[Plain]) -> None:
        super().__init__(items)
        self._kind = type(value)

    def has_defaults_from(self, start: int) -> bool:
        names, defaults = self._kind._fields[start:], self._kind._field_defaults
        return defaults.keys() >= set(names) and self[start:] == [plain(defaults[name]) for name in names]


def completed(state: dict[str, Any], added: Mapping[str, Plain]) -> Plain:
    """Return a result of `plain` with those of the added attributes that neither it nor its class has."""
    state = copy(state)
    for step, value in added.items():
        try:
            state[step]
        except KeyError:
            state[step] = value
    return state


def _class_with_defaults(value: object) -> type:
    """Return the class whose attributes count as defaults for those of `value`.

    This is `object` for a replicated object, which says itself which attributes are its state.
    """
    return object if is_replica(value) else type(value)


def _default(kind: type, step: str) -> object:
    """Return the default of an attribute in a class, or NODEFAULT if there is none.

    step: the attribute as a step of a path, such as ".name".
    """
    if not step.startswith("."):
        return msgspec.NODEFAULT
    default = getattr_static(kind, step[1:], msgspec.NODEFAULT)
    return msgspec.NODEFAULT if hasattr(default, "__get__") else default


def _field_default(kind: type, step: str) -> object:
    """Like `_default`, but also find the default of a record's field. A computed one, such as a time, does not count."""
    with suppress(NameError):  # An annotation contains a name that exists only for type checkers.
        for field in getattr(next(iter(types_in(kind)), None), "fields", ()):
            if f".{field.name}" == step and default_of(field):
                return field.default_factory() if field.default is msgspec.NODEFAULT else field.default
    return _default(kind, step)


def _equals_default(owner: object, step: str, value: object) -> bool:
    default = _default(_class_with_defaults(owner), step)
    return type(default) is type(value) and plain(default) == plain(value)


def _scalar(value: Any) -> Plain:
    match value:
        case enum.Enum():
            return f"{type(value).__qualname__}.{value.name}"
        case None | bool() | int() | str():
            return value
        case float():
            return repr(value) if math.isnan(value) else value
        case bytes() | bytearray() | memoryview():
            return bytes(value).hex()
        case _:
            return str(value.__qualname__)


def _is_function(value: Any) -> bool:
    return callable(value) and hasattr(value, "__qualname__")


def _inner(value: Any, above: tuple[int, ...] = ()) -> dict[str, Any]:
    """Return the values directly inside a value, by their steps in a path, such as ".name" or "[0]"."""
    if is_replica(value):
        state = checking_side(value.__totora_plugin__).compared_state(value)
        return {f".{name}": each for name, each in state.items()}
    match value:
        case Mapping():
            return {f"[{_text(plain(key, above))}]": each for key, each in value.items()}
        case Set():
            return {f"{{{_text(plain(member, above))}}}": member for member in value}
        case Sequence():
            return {f"[{index}]": each for index, each in enumerate(value)}
        case _:
            return {f".{name}": each for name, each in _fields(value).items()}


def classes_of(root: Any) -> Plain:
    """Describe each compound value within `root` by its path: its class, or the mutable value that it is an alias of.

    `plain` leaves out aliases and the classes of collections, so they are compared separately.
    """
    found: dict[str, Any] = {}
    firsts: dict[int, tuple[str, object]] = {}
    waiting: list[tuple[str, Any, tuple[int, ...]]] = [("", root, ())]
    while waiting:
        path, value, above = waiting.pop()
        if isinstance(value, _SCALARS) or _is_function(value) or id(value) in above:
            continue
        hashing: object = type(value).__hash__
        is_mutable = hashing in (None, object.__hash__)
        first = firsts.setdefault(id(value), (path, value))[0] if is_mutable else path
        found[path] = f"a {type(value).__name__}" if first == path else f"the same object as {first}"
        if first == path:
            inner = sorted(_inner(value).items(), reverse=True)
            waiting += [
                (path + step, each, (*above, id(value)))
                for step, each in inner
                if not _equals_default(value, step, each)
            ]
    return found


def _fields(value: Any) -> dict[str, Any]:
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    kind: Any = type(value)
    # These records define how they are copied, but that form would hide the names of their fields.
    if is_model(kind):
        others: dict[str, Any] = (value.__pydantic_private__ or {}) | (value.__pydantic_extra__ or {})
        return {**vars(value), **others, "model_fields_set": value.model_fields_set}
    if fields_of(kind) and not hasattr(value, "__dict__"):
        return field_values_of(value)
    root: Any = object
    if kind.__reduce__ is root.__reduce__ and kind.__getstate__ is root.__getstate__:
        slots = (name for base in kind.__mro__ for name in _slots(base) if hasattr(value, name))
        return {name: getattr(value, name) for name in slots} | getattr(value, "__dict__", {})
    # The class defines how it is copied, so compare the values from which a copy would be made.
    try:
        made_of = value.__reduce_ex__(2)
    except Exception:  # The content of an object that cannot be copied is not compared.
        return {}
    return {} if isinstance(made_of, str) else {"state": made_of[1:3]}


def _slots(kind: type) -> Sequence[str]:
    slots = vars(kind).get("__slots__", ())
    names = [slots] if isinstance(slots, str) else list(slots)
    return [name for name in names if name not in ("__dict__", "__weakref__")]


def _text(value: Plain) -> str:
    return repr(value) if isinstance(value, str) else msgspec.json.encode(value, order="sorted").decode()


def difference(one: Plain, other: Plain, path: str = "", additions: Additions = "none") -> str | None:
    """Describe the first place where two results of `plain` differ, or return None if they are equal."""
    if isinstance(one, dict) and isinstance(other, dict) and one.get("") == other.get(""):
        for key in sorted({*one, *other}):
            try:
                mine, theirs = one[key], other[key]
            except KeyError:
                owner = one if key in one else other
                if isinstance(owner, _Attributes) and owner.is_addition(key, additions):
                    continue
                return f"{path}{key}, which only one of them has"
            if (where := difference(mine, theirs, path + key, additions)) is not None:
                return where
        return None
    if isinstance(one, list) and isinstance(other, list) and _have_same_items(one, other, additions):
        for index, (mine, theirs) in enumerate(zip(one, other, strict=False)):
            if (where := difference(mine, theirs, f"{path}[{index}]", additions)) is not None:
                return where
        return None
    return None if one == other and type(one) is type(other) else f"{path or 'all'}: {one!r} and {other!r}"


def _have_same_items(one: list[Any], other: list[Any], additions: Additions) -> bool:
    """Whether two lists are equally long, apart from the fields that a release has added to a named tuple."""
    if len(one) == len(other):
        return True
    shorter, longer = sorted((one, other), key=len)
    are_named = isinstance(shorter, _NamedItems) and isinstance(longer, _NamedItems)
    return additions == "all" and are_named and cast(_NamedItems, longer).has_defaults_from(len(shorter))


def reordered(one: Plain, other: Plain, path: str = "") -> Iterator[str]:
    """Yield the places of the dictionaries whose keys have another order in two equal results of `plain`."""
    if isinstance(one, dict) and isinstance(other, dict):
        if not isinstance(one, _Attributes) and list(one) != list(other):
            yield path
        for key in sorted(one.keys() & other.keys()):
            yield from reordered(one[key], other[key], path + key)
    elif isinstance(one, list) and isinstance(other, list):
        for index, (mine, theirs) in enumerate(zip(one, other, strict=False)):
            yield from reordered(mine, theirs, f"{path}[{index}]")


def unordered(value: Plain) -> Plain:
    """Sort the lists in a result of `plain`, because real nodes ignore their order when they compare results."""
    if isinstance(value, dict):
        return {key: unordered(each) for key, each in value.items()}
    if isinstance(value, _NamedItems):
        return list(map(unordered, value))
    return sorted(map(unordered, value), key=_text) if isinstance(value, list) else value
