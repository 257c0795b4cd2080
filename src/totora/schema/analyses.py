"""`once_per_type`: keeps the result of analysing a type, because the start of a node asks about each type many times.

A result is found by the identity of the classes in a type, never by their names or by `==`. The cache refers to these
classes only weakly, and a result must contain none, so it keeps no class alive.

There is no lock, which a fork could leave locked. Threads that meet may repeat an analysis, with equal results.

A result for a pydantic model is not kept, because `model_rebuild` may change it. Classes can still stay alive
elsewhere: msgspec and the bounded caches of `typing`, models and defaults keep those of records, and through their
methods the variables of their modules.

A change to a class after its first use may go unnoticed, as in msgspec's decoders.
"""

from collections.abc import Callable, Hashable
from functools import wraps
from types import GenericAlias, UnionType
from typing import Any, Final, Union, get_args, get_origin
from weakref import ref

RESULTS_MAX: Final = 2_048
"""The maximum number of cached results for one function with `@once_per_type`. Beyond it, they are all dropped."""

type _Parts = tuple[ref[Any], ...]
"""Weak references to the objects whose `id` is in a cache key. Once one is collected, a new object may get its `id`."""


class _Cache:
    """The state that all functions with `@once_per_type` share.

    tables: the cached results of each function.
    period: a token that is replaced when the results of running analyses must not be cached.
    """

    def __init__(self) -> None:
        self.tables: list[dict[Hashable, Any]] = []
        self.period = object()


_CACHE: Final = _Cache()


def once_per_type[R](analyse: Callable[[Any], R]) -> Callable[[Any], R]:
    """Decorate a function of one type annotation, so that its results are cached. Errors are not cached.

    A result must be immutable, because callers share it, and must not refer to a class of the user.
    """
    table: dict[Hashable, tuple[R, _Parts]] = {}
    _CACHE.tables.append(table)

    @wraps(analyse)
    def result_for(hint: Any) -> R:
        # A plain class skips the call of `_key_of` for speed, because some callers run this for every value.
        key = id(hint) if issubclass(type(hint), type) else _key_of(hint, [])
        if (kept := table.get(key)) is not None:
            result, parts = kept
            for part in parts:
                if part() is None:
                    break
            else:
                return result
        period = _CACHE.period
        result = analyse(hint)
        if period is _CACHE.period and (new_parts := _parts_of(hint)) is not None:
            if len(table) >= RESULTS_MAX:
                table.clear()
            table[key] = (result, new_parts)
        return result

    return result_for


def mark_provisional() -> None:
    """Keep the type analyses that are running now from being cached, because a later one may find something else.

    Call this where an analysis goes on after an error in an annotation: an unknown name may be defined later.
    """
    _CACHE.period = object()


def forget_analyses() -> None:
    """Drop all cached results of type analyses, because a class or an analysis has changed."""
    mark_provisional()
    for table in _CACHE.tables:
        table.clear()


def _key_of(hint: Any, parts: list[Any]) -> Hashable:
    """Return the cache key of an annotation, and append to `parts` the objects whose `id` is in that key.

    `list[A]` and `A | B` are new objects each time, so their key consists of their parts. All other annotations count
    by identity. `typing` reuses those that it creates, such as `Literal[1]`.
    """
    # `None` and `...` are left out of `parts`, because they are never collected and allow no weak references.
    if hint is None or hint is ...:
        return id(hint)
    origin = get_origin(hint)
    if type(hint) is GenericAlias or origin is Union or origin is UnionType:
        return tuple([_key_of(each, parts) for each in (origin, *get_args(hint))])
    parts.append(hint)
    return id(hint)


def _parts_of(hint: Any) -> _Parts | None:
    """Return weak references to the objects whose `id` is in the cache key of an annotation.

    Returns None if one of them allows no weak reference, like the text in `list["Row"]`. The result for such an
    annotation cannot be cached.
    """
    parts: list[Any] = []
    _key_of(hint, parts)
    try:
        return tuple(map(ref, parts))
    except TypeError:
        return None
