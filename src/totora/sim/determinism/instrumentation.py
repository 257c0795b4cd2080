"""Add checks for the order of sets (`set_order`) to state machines, and to the user's own code that they use.

The code of existing functions is replaced, and restored when the guard ends. An import hook, as pytest uses for assertions, would
miss state machines in scripts and notebooks.

The standard library, installed packages and totora are not changed. Neither are functions whose source does not match their code,
because a tool changed them or the file has changed since.
"""

import ast
import linecache
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import islice
from pathlib import Path
from types import CodeType, FunctionType, MappingProxyType, ModuleType
from typing import Any, Final

from ...schema.bytecode import instructions
from ...state.determinism.callers import EXEMPT
from ...state.fingerprint.references import each_once, module_of, names_in, variables_of
from .guard import guarded
from .set_order import compile_with_checks

INSTALLED: Final = frozenset(("site-packages", "dist-packages"))

WRAPPER_ATTRIBUTES: Final = ("__func__", "__wrapped__", "func", "function", "dispatcher", "fget", "fset")
"""The attributes in which descriptors and decorators keep the wrapped function: those of Python, and `function` of libraries."""

TABLE_MAX: Final = 256
"""The maximum number of values that are examined in a dictionary. It may be a table of functions."""

OBJECTS_MAX: Final = 100_000
"""The maximum number of objects that are examined. Some objects create a new object for every attribute, without end."""

_seen: Final[dict[int, object]] = {}
"""The objects that `instrument` has examined in the current `guarded` block, by `id`."""

_codes: Final[dict[str, tuple[str, dict[CodeType, CodeType]]]] = {}
"""For each file with state machines: its text, and its code objects with their replacements."""


def instrument(*roots: object) -> None:
    """Check the order of sets in these state machines, and in the functions that make them, until `guarded` ends."""
    waiting = [value for value in roots if id(value) not in _seen]
    if not waiting:
        return
    with guarded() as undo:
        undo.callback(_seen.clear)
        for value in islice(each_once(waiting, _seen), OBJECTS_MAX - len(_seen)):
            if isinstance(value, FunctionType) and _is_user_code(value):
                plain, checked = value.__code__, _codes_of(value).get(value.__code__)
                if checked is not None:
                    value.__code__ = checked
                    undo.callback(_restore, value, plain, checked)
            waiting += _used_by(value)


def lines_with_hash() -> list[str]:
    """Return the places, as "file:line", at which the code that `instrument` has examined uses `hash`.

    The hash of a string differs between processes. A method `__hash__` does not count, because it only serves lookups.
    """
    functions = (each for each in _seen.values() if isinstance(each, FunctionType) and _is_user_code(each))
    waiting = [each.__code__ for each in functions if each.__name__ != "__hash__"]
    found: set[str] = set()
    while waiting:
        code = waiting.pop()
        waiting += [each for each in code.co_consts if isinstance(each, CodeType)]
        for each in instructions(code) if "hash" in code.co_names else ():
            if each.opname == "LOAD_GLOBAL" and each.argval == "hash":
                found.add(f"{code.co_filename}:{each.line_number}")
    return sorted(found)


def _restore(function: FunctionType, plain: CodeType, checked: CodeType) -> None:
    # If another tool has replaced the function's code since the checks were added, keep that tool's code.
    if function.__code__ is checked:
        function.__code__ = plain


# -- objects that a state machine uses


def _used_by(value: object) -> Iterable[object]:
    match value:
        case type():
            return (*value.__bases__, *vars(value).values()) if _is_user_code(value) else ()
        case FunctionType():
            return _used_by_function(value)
        case dict() | frozendict() | MappingProxyType():
            return list(islice(value.values(), TABLE_MAX))
        case ModuleType():
            return ()
        case _ if hasattr(type(value), "__get__") or isinstance(value, partial):
            return [getattr(value, name, None) for name in WRAPPER_ATTRIBUTES]
        case _:
            return (type(value),)


def _used_by_function(function: FunctionType) -> Iterator[object]:
    yield from vars(function).values()
    yield from variables_of(function).values()
    if _is_user_code(function):
        names = set(names_in(function.__code__))
        scopes: list[Mapping[str, object]] = [function.__globals__]
        for scope in scopes:
            for value in [scope[name] for name in names if name in scope]:
                if not isinstance(value, ModuleType):
                    yield value
                elif _is_user_code(value) and all(vars(value) is not known for known in scopes):
                    scopes.append(vars(value))


def _is_user_code(value: FunctionType | type | ModuleType) -> bool:
    """Whether this is the user's own code."""
    match value:
        case FunctionType():
            name = module_of(value)
        case ModuleType():
            name = value.__name__
        case _:
            name = value.__module__
    package = name.partition(".")[0]
    file = getattr(sys.modules.get(name), "__file__", None) or ""
    return package not in EXEMPT and package != "totora" and INSTALLED.isdisjoint(Path(file).parts)


# -- code with checks


def _codes_of(function: FunctionType) -> dict[CodeType, CodeType]:
    """Return all code objects of the function's file, with the replacements that contain checks."""
    file, names = function.__code__.co_filename, function.__globals__
    linecache.checkcache(file)
    text = "".join(linecache.getlines(file, names))
    known = _codes.get(file)
    if known is None or known[0] != text:
        try:
            codes = compile_with_checks(text, file, _assertions(file, text, names))
        except SyntaxError, ValueError, RecursionError:
            # The file is not the one that was imported, or its code is nested too deeply.
            codes = {}
        known = _codes[file] = text, codes
    return known[1]


def _assertions(file: str, text: str, names: Mapping[str, Any]) -> Callable[[ast.Module], object]:
    """Return a function that rewrites assertions as pytest does, so that a failed `assert` still shows its values."""
    rewriter = names.get("@pytest_ar")
    if rewriter is None:
        return lambda tree: None
    config = getattr(getattr(names.get("__spec__"), "loader", None), "config", None)
    return lambda tree: rewriter.rewrite_asserts(tree, text.encode(), file, config)
