"""Functions for type annotations and their values: initial values, mutability, order and short texts."""

import enum
import reprlib
from collections.abc import Callable, Collection, Iterable, Iterator
from copy import copy
from itertools import repeat
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin

from msgspec import inspect as mi

from ...errors import ConfigurationError
from ...schema.copies import is_frozen
from ...schema.field_types import as_text
from ...schema.hints import resolved
from ...schema.models import encode
from ...schema.type_info import SetField, fields_of, set_field, type_info

SHOWN_MAX: Final = 6
"""The largest collection whose items `shortened` shows.

Of a larger one it shows only the length, because `reprlib` would sort all items.
"""


def empty(name: str, hint: Any) -> Any:
    """Return the initial value for a type: None if the type allows it, otherwise an empty value.

    Raises ConfigurationError if the type cannot be created without arguments.
    """
    if get_origin(hint) in (Union, UnionType) and NoneType in get_args(hint):
        return None
    make = get_origin(hint) or hint
    try:
        return make()
    except TypeError:
        raise ConfigurationError(f"{name} has no initial value: assign one in the class") from None


def is_limited(hint: Any) -> bool:
    """Whether the annotation limits the number of items, so that a slice of a valid value may be invalid."""
    info = type_info(hint)
    infos = info.types if isinstance(info, mi.UnionType) else (info,)
    return any(
        getattr(each, name, None) is not None for each in infos for name in ("min_length", "max_length")
    )


def shortened(value: Any) -> str:
    """Return a short text for a value.

    Debuggers and log messages may ask for it at any time, so it must not take long.
    """
    if isinstance(value, Collection) and not isinstance(value, str | bytes) and len(value) > SHOWN_MAX:
        return f"<{type(value).__name__} of {len(value):,}>"
    return reprlib.repr(value)


def may_change(hint: Any, outer: tuple[Any, ...] = ()) -> bool:
    """Whether a result with this annotation is copied, because it is not plainly immutable.

    Copying also validates the result, so the answer may change only with a new feature level (`rules.RULES`). It
    depends on how the annotation is written: an alias or a `NewType` is always copied.

    outer: the classes that contain this annotation.
    """
    kind = get_origin(hint) or hint
    if kind is Literal:
        return False
    inner = get_args(hint)[:1] if kind is Annotated else get_args(hint)
    if kind not in _FIXED and kind not in outer:
        if not _is_frozen(kind):
            return True
        if fields_of(kind):
            inner += tuple(resolved(kind, kind.__name__).values())
    return any(may_change(each, (*outer, kind)) for each in inner)


_FIXED: Final = frozenset(
    (
        int,
        float,
        str,
        bytes,
        bool,
        None,
        NoneType,
        tuple,
        frozenset,
        Union,
        UnionType,
        Literal,
        Annotated,
        ...,
    )
)


def _is_frozen(kind: Any) -> bool:
    return isinstance(kind, type) and (issubclass(kind, enum.Enum) or is_frozen(kind))


def in_order(value: Any, encoder: Callable[[Any], bytes] = encode, assign: SetField = set_field) -> Any:
    """Return a copy of the value in which sets are sorted lists, so that equal values have equal encodings."""
    if isinstance(value, set | frozenset):
        return sorted(
            map(in_order, value, repeat(encoder), repeat(assign)), key=lambda member: encoder(as_text(member))
        )
    if isinstance(value, dict):
        return {key: in_order(inner, encoder, assign) for key, inner in value.items()}
    if isinstance(value, list | tuple):
        return [in_order(inner, encoder, assign) for inner in value]
    if names := fields_of(type(value)):
        value = copy(value)
        for name in names:
            if hasattr(value, name):
                assign(value, name, in_order(getattr(value, name), encoder, assign))
    return value


def too_deep(label: str, value: Any) -> str:
    """Describe why the encoding of a value does not end, with both paths if it contains itself."""
    above: dict[int, int] = {}
    steps: list[str] = []
    stack: list[Iterator[tuple[str, Any]]] = [iter([(label, value)])]
    while stack:
        step, value = next(stack[-1], ("", None))
        # Keys are hidden, because they are user data, which must not appear in log messages.
        step = "[...]" if step.startswith(("[", "{")) else step
        if not step:
            stack.pop()
            if above:
                del steps[above.popitem()[1] :]
        elif id(value) in above:
            outer, inner = "".join(steps[: above[id(value)] + 1]), "".join([*steps, step])
            return f"{outer} and {inner} are one object, which contains itself: refer to it by a key"
        else:
            above[id(value)] = len(steps)
            steps.append(step)
            stack.append(inner_values(value))
    return f"{label} is nested too deeply for a snapshot: keep the items in a dictionary"


def inner_values(value: Any) -> Iterator[tuple[str, Any]]:
    """Yield the values directly inside a value, each with its part of a path."""
    items: Iterable[tuple[Any, Any]] = ()
    if names := fields_of(type(value)):
        yield from ((f".{name}", getattr(value, name, None)) for name in names)
    elif isinstance(value, set | frozenset):
        yield from (("{...}", member) for member in value)
    elif isinstance(value, dict):
        yield from ((".keys()", key) for key in value)
        items = value.items()
    elif isinstance(value, list | tuple):
        items = enumerate(value)
    yield from ((f"[{reprlib.repr(key)}]", inner) for key, inner in items)
