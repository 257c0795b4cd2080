"""Finds the caches that `attributes` cannot stop: cached methods, and in tests any other change of an attribute."""

from collections.abc import Callable, MutableMapping, MutableSequence, MutableSet
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from ...errors import ConfigurationError
from ...raft.api.lines import warn_without_raising
from ...raft.deferred import is_cached
from ...state.methods.method import Method

COMPARED_MAX: Final = 1_000
"""How many values of a dict are compared, so that a large constant does not slow down each call."""

_CACHED: Final = (
    "{}.{} is cached, so a node could answer with rows that have changed since: remove its cache, set a constant in "
    "__init__, or cache a function that has no `self`"
)


def _members_of(kind: type) -> dict[str, Any]:
    return {name: member for base in reversed(kind.__mro__) for name, member in vars(base).copy().items()}


def require_no_cached_methods(kind: type) -> None:
    """Raise ConfigurationError if a method or a property of this class remembers its results."""
    for name, member in _members_of(kind).items():
        if is_cached(member):
            raise ConfigurationError(_CACHED.format(kind.__name__, name))


def cached_method_of(machine: object) -> str | None:
    """Return the refusal for an attribute such as `self.price = cache(self.read_price)`, or None if there is none."""
    for name, value in vars(machine).copy().items():
        if is_cached(value) and _refers_to(getattr(value, "__wrapped__", None), machine):
            return _CACHED.format(type(machine).__name__, name)
    return None


def _refers_to(function: object, machine: object) -> bool:
    """Whether a function is a method of this machine, or has it in its closure."""
    for cell in getattr(function, "__closure__", None) or ():
        with suppress(ValueError):  # The variable may have no value yet.
            if cell.cell_contents is machine:
                return True
    return getattr(function, "__self__", None) is machine


def run_and_compare[T](name: str, machine: object, function: Callable[[], T]) -> T:
    """Run a call, and warn of each attribute that has changed. It is no error, because another thread may have done it."""
    before = {attribute: _parts_of(value) for attribute, value in _attributes_of(machine).items()}
    try:
        return function()
    finally:
        after = _attributes_of(machine)
        for attribute, (size, parts) in before.items():
            new_size, new_parts = _parts_of(after.get(attribute))
            if new_size != size or list(map(id, new_parts)) != list(map(id, parts)):
                warn_without_raising(
                    f"self.{attribute} has changed during {name}. If that call has done it, only one node knows of "
                    "it: keep all state in the tables, and cache no rows"
                )


def _attributes_of(machine: object) -> dict[str, Any]:
    """Return the attributes of a machine and its classes, except the private ones that its node may change meanwhile."""
    of_class = _members_of(type(machine))
    members = of_class | vars(machine)
    return {
        name: value
        for name, value in members.items()
        # A command or query stores its bound form in the object at its first use.
        if not name.startswith(("_SqliteMachine", "__")) and not issubclass(type(of_class.get(name)), Method)
    }


def _parts_of(value: Any) -> tuple[int, list[object]]:
    """Return the size of a collection, and the objects that a change would replace: itself, and the values of a dict."""
    # `isinstance` would evaluate a lazy object. A collection may raise any error, which must not fail the call.
    with suppress(Exception):
        if issubclass(type(value), MutableMapping | MutableSequence | MutableSet):
            values = islice(dict.values(value), COMPARED_MAX) if isinstance(value, dict) else ()
            return len(value), [value, *values]
    return 0, [value]
