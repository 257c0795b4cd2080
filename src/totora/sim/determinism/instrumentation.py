"""Add checks for the order of sets (`set_order`) to state machines, and to the user's own code that they use.

The code of existing functions is replaced, and restored when the guard ends. An import hook, as pytest uses for assertions, would
miss state machines in scripts and notebooks.

The standard library, installed packages and totora are not changed. Neither are functions whose source does not match their code,
because a tool changed them or the file has changed since.
"""

from __future__ import annotations

import ast
import linecache
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from types import CodeType, FunctionType, MappingProxyType, ModuleType
from typing import Any, Final

from .guard import PASS, guarded
from .set_order import with_questions

__all__ = ["look_into"]

INSTALLED: Final = frozenset(("site-packages", "dist-packages"))

PLACES: Final = ("__func__", "__wrapped__", "func", "function", "dispatcher", "fget", "fset")
"""The attributes in which descriptors and decorators keep the wrapped function: those of Python, and `function` of libraries."""

TABLE_MAX: Final = 256
"""The maximum number of values that are examined in a dictionary. It may be a table of functions."""

THINGS_MAX: Final = 100_000
"""The maximum number of objects that are examined. Some objects create a new object for every attribute, without end."""

_seen: Final[dict[int, object]] = {}
"""The objects that were examined since the guard started, by `id`."""

_codes: Final[dict[str, tuple[str, dict[CodeType, CodeType]]]] = {}
"""For each file with state machines: its text, and its code objects with their replacements."""


def look_into(*things: object) -> None:
    """Check the order of sets in these state machines, and in the functions that make them, until the guard ends."""
    waiting = [thing for thing in things if id(thing) not in _seen]
    if not waiting:
        return
    with guarded() as undo:
        undo.callback(_seen.clear)
        while waiting and len(_seen) < THINGS_MAX:
            thing = waiting.pop()
            if id(thing) in _seen:
                continue
            _seen[id(thing)] = thing
            if isinstance(thing, FunctionType) and _is_own(thing):
                plain, asking = thing.__code__, _codes_of(thing).get(thing.__code__)
                if asking is not None:
                    thing.__code__ = asking
                    undo.callback(_restore, thing, plain, asking)
            waiting += _used_by(thing)


def _restore(function: FunctionType, plain: CodeType, asking: CodeType) -> None:
    if function.__code__ is asking:  # unless other code has replaced it since
        function.__code__ = plain


# -- objects that a state machine uses


def _used_by(thing: object) -> Iterable[object]:
    match thing:
        case type():
            return (*thing.__bases__, *vars(thing).values()) if _is_own(thing) else ()
        case FunctionType():
            return _used_by_function(thing)
        case dict() | MappingProxyType():
            return list(islice(thing.values(), TABLE_MAX))
        case ModuleType():
            return ()
        case _ if hasattr(type(thing), "__get__") or isinstance(thing, partial):
            return [getattr(thing, place, None) for place in PLACES]
        case _:
            return (type(thing),)


def _used_by_function(function: FunctionType) -> Iterator[object]:
    yield from vars(function).values()
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the cell is still empty
            yield cell.cell_contents
    if _is_own(function):
        names = set(_names_in(function.__code__))
        scopes: list[Mapping[str, object]] = [function.__globals__]
        for scope in scopes:
            for thing in [scope[name] for name in names if name in scope]:
                if not isinstance(thing, ModuleType):
                    yield thing
                elif _is_own(thing) and all(vars(thing) is not known for known in scopes):
                    scopes.append(vars(thing))


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_in(constant)


def _is_own(thing: FunctionType | type | ModuleType) -> bool:
    """Whether this is the user's own code."""
    match thing:
        case FunctionType():
            name = str(thing.__globals__.get("__name__"))
        case ModuleType():
            name = thing.__name__
        case _:
            name = thing.__module__
    package = name.partition(".")[0]
    file = getattr(sys.modules.get(name), "__file__", None) or ""
    return package not in PASS and package != "totora" and INSTALLED.isdisjoint(Path(file).parts)


# -- code with checks


def _codes_of(function: FunctionType) -> dict[CodeType, CodeType]:
    """Return all code objects of the function's file, with the replacements that contain checks."""
    file, names = function.__code__.co_filename, function.__globals__
    linecache.checkcache(file)
    text = "".join(linecache.getlines(file, names))
    known = _codes.get(file)
    if known is None or known[0] != text:
        try:
            codes = with_questions(text, file, _assertions(file, text, names))
        except (SyntaxError, ValueError, RecursionError):
            # The file is not the one that was imported, or its code is nested too deeply.
            codes = {}
        known = _codes[file] = text, codes
    return known[1]


def _assertions(file: str, text: str, names: Mapping[str, Any]) -> Callable[[ast.Module], object]:
    """Return a function that rewrites assertions as pytest does, so that a failed `assert` still shows its values."""
    pytest_s = names.get("@pytest_ar")
    if pytest_s is None:
        return lambda tree: None
    config = getattr(getattr(names.get("__spec__"), "loader", None), "config", None)
    return lambda tree: pytest_s.rewrite_asserts(tree, text.encode(), file, config)
