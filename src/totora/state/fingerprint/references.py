"""Follows the references in users' code without running it. Each analysis chooses which kinds it follows."""

from collections.abc import Container, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from inspect import getattr_static
from types import CodeType, FunctionType, MemberDescriptorType
from typing import Any, Final

from ...schema.bytecode import instructions

_WRAPPED: Final = ("function", "__func__", "__wrapped__", "fget", "fset", "func")
"""The attributes in which decorators keep their functions."""


def each_once(waiting: list[Any], seen: dict[int, object] | None = None) -> Iterator[Any]:
    """Take values from a list until it is empty, while the caller adds what they refer to.

    seen: the values that were taken so far, by ID.
    """
    seen = {} if seen is None else seen
    while waiting:
        if id(value := waiting.pop()) not in seen:
            seen[id(value)] = value
            yield value


def wrapped_by(value: object) -> Iterator[object]:
    """Yield what a decorator such as `@command` or `@property` wraps."""
    for name in _WRAPPED if hasattr(type(value), "__get__") else ():
        with suppress(AttributeError):
            member = getattr_static(value, name)
            yield member.__get__(value, type(value)) if type(member) is MemberDescriptorType else member


def variables_of(function: FunctionType) -> dict[str, object]:
    """Return the variables of a closure."""
    found: dict[str, object] = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        # Reading a cell raises ValueError if its variable has no value.
        with suppress(ValueError):
            found[name] = cell.cell_contents
    return found


def enclosed_in(value: Any) -> Iterator[object]:
    """Yield what a `partial` or a function holds, such as the function that a decorator calls."""
    if type(value) is partial:
        yield from (value.func, *value.args, *value.keywords.values())
    elif type(value) is FunctionType:
        yield from (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values())
        yield from variables_of(value).values()


def module_of(function: FunctionType) -> str:
    return str(function.__globals__.get("__name__"))


def codes_in(code: CodeType) -> list[CodeType]:
    """Return the code, and that of its inner functions at every depth."""
    return [code, *(inner for each in code.co_consts if type(each) is CodeType for inner in codes_in(each))]


@lru_cache(maxsize=1_024)
def loaded_by(code: CodeType, opnames: Container[str] = ("LOAD_GLOBAL", "LOAD_NAME")) -> tuple[str, ...]:
    """Return the names that `code` loads with the instructions `opnames`, which by default are its globals.

    Unlike `co_names`, this leaves out the names of attributes.
    """
    steps = (step for each in codes_in(code) for step in instructions(each))
    return tuple(step.argval for step in steps if step.opname in opnames)


def names_in(code: CodeType) -> list[str]:
    return [name for each in codes_in(code) for name in each.co_names]
