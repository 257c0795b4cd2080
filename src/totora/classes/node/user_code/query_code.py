"""Reads the code of a query, to find out whether it may use an object without rows
(docs/appendix/design/execution.md#slow-calls).
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache, partial
from itertools import islice
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final

from ....state.fingerprint.program import is_of_user, is_reserved
from ....state.fingerprint.references import (
    each_once,
    enclosed_in,
    loaded_by,
    module_of,
    names_in,
    variables_of,
    wrapped_by,
)
from ....state.methods.call import Call
from ...declaring.call_types import CallType
from ...declaring.replicated import Replicated
from .passive import CONSTANTS

VALUES_MAX: Final = 20_000
"""The most values that are searched for one query. Beyond that, it is assumed to use non-transactional objects."""

ITEMS_MAX: Final = 256
"""How many items of each container are searched for replicated objects."""

_GLOBAL_LOADS: Final = frozenset(("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS", "IMPORT_FROM"))


def may_use_plain_objects(kind: CallType) -> bool:
    """Whether the query refers to a plain or ready-made object, through any of the names in the code that it refers
    to.
    """
    try:
        return _refers_to_plain_object(kind)
    except Exception:  # A look at an unusual object may raise anything.
        return True


def _refers_to_plain_object(kind: CallType) -> bool:
    packages = {each.__module__.partition(".")[0] for each in type(kind.replica).__mro__}
    is_own = cache(partial(is_of_user, packages=packages))
    names: set[str] = set()
    owners: list[object] = []
    seen: dict[int, object] = {}
    waiting: list[object] = [kind.replica, kind.method.function]
    while waiting:
        for value in each_once(waiting, seen):
            if len(seen) > VALUES_MAX or _is_plain(value):
                return True
            if type(value) is not FunctionType:
                owners.append(value)
            found = _used_by(value, names, is_own) if type(value) is FunctionType else _parts_of(value)
            waiting += (each for each in found if type(each) not in CONSTANTS)
        members = (each for owner in owners for each in _members(owner, names, is_own))
        waiting = [each for each in members if type(each) not in CONSTANTS and id(each) not in seen]
    return False


def _is_plain(value: Any) -> bool:
    """Whether a value is a plain or ready-made object. This avoids `isinstance`, which would load a lazy proxy."""
    kind: type = type(value)
    if issubclass(kind, Replicated):
        return not kind.__totora_transactional__
    return any("__totora_wraps_objects__" in vars(base) for base in kind.__mro__)


def _used_by(function: FunctionType, names: set[str], is_own: Callable[[str], bool]) -> Iterator[object]:
    yield from variables_of(function).values()
    if is_own(module_of(function)):
        names.update(names_in(function.__code__))
        yield from map(function.__globals__.get, loaded_by(function.__code__, _GLOBAL_LOADS))
        yield from enclosed_in(function)


def _parts_of(value: Any) -> Iterable[object]:
    kind: type = type(value)
    if issubclass(kind, dict | list | tuple | set | frozenset):
        return list(islice(dict.values(value) if issubclass(kind, dict) else value, ITEMS_MAX))
    if issubclass(kind, Call):
        return value._owner, value._method.function
    if kind is MethodType:
        return value.__self__, value.__func__
    if kind is partial:
        return value.func, value.args, value.keywords
    return list(wrapped_by(value))


def _members(owner: Any, names: set[str], is_own: Callable[[str], bool]) -> Iterator[object]:
    """Yield the attributes with these names, and the special methods that Python may call."""
    kind: type = owner if issubclass(type(owner), type) else type(owner)
    scopes: list[Mapping[str, object]] = [vars(each) for each in kind.__mro__ if is_own(str(each.__module__))]
    if not issubclass(kind, Replicated):
        yield from (each for scope in scopes for name, each in scope.items() if _is_special(name, each))
    if kind is not owner and (kind is not ModuleType or is_own(owner.__name__)):
        with suppress(AttributeError):
            scopes.append(object.__getattribute__(owner, "__dict__"))
        for name in names.intersection(getattr(kind, "__slots__", ())):
            with suppress(AttributeError):
                yield object.__getattribute__(owner, name)
    yield from (scope[name] for scope in scopes for name in names if name in scope)


def _is_special(name: str, member: object) -> bool:
    return is_reserved(name) and type(member) is FunctionType
