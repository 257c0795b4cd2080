"""Finds the line that has changed an attribute, after the call has ended. Watching all assignments would be too slow."""

from collections.abc import Iterable, Iterator, Sequence
from inspect import getattr_static
from types import CodeType, FunctionType
from typing import Final

from ...raft.api.lines import Line
from ...schema.bytecode import instructions

FUNCTIONS_MAX: Final = 200
"""The maximum number of functions that the search examines. It follows the names in each, the nearest first."""

_WRAPPERS_MAX: Final = 10


def line_of_change(name: str, functions: Iterable[object], classes: Sequence[type]) -> Line | None:
    """Guess the line that has changed an attribute, in these functions or in those that they refer to.

    This is the nearest line that assigns an attribute with this name, or else reads one, as `order.tags.append(...)`
    does. Failing that, it is the first line of the first function. Returns None if there is no function.

    classes: the classes whose methods the functions may call.
    """
    reached = _reachable(functions, classes)
    found = _first("STORE_ATTR", name, reached) or _first("LOAD_ATTR", name, reached)
    if found is None and reached:
        return _line_in(reached[0], reached[0].__code__.co_firstlineno)
    return found


def _first(opname: str, name: str, functions: Iterable[FunctionType]) -> Line | None:
    for function in functions:
        for code in _with_nested(function.__code__):
            for step in instructions(code) if name in code.co_names else ():
                if step.opname == opname and step.argval == name:
                    number = step.positions.lineno if step.positions else None
                    return _line_in(function, number or code.co_firstlineno)
    return None


def _line_in(function: FunctionType, number: int) -> Line:
    return Line(function.__code__.co_filename, number, function.__module__)


def _reachable(roots: Iterable[object], classes: Sequence[type]) -> list[FunctionType]:
    found = list(dict.fromkeys(filter(None, map(_function_in, roots))))
    for function in found:
        names = [name for code in _with_nested(function.__code__) for name in code.co_names]
        members = [function.__globals__.get(name) for name in names]
        members += [getattr_static(kind, name, None) for name in names for kind in classes]
        for called in filter(None, map(_function_in, members)):
            if called not in found and len(found) < FUNCTIONS_MAX:
                found.append(called)
    return found


def _with_nested(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _with_nested(constant)


def _function_in(member: object) -> FunctionType | None:
    """Return the function of the user inside a command or another wrapper. This evaluates no lazy object."""
    for _ in range(_WRAPPERS_MAX):
        if type(member) in (staticmethod, classmethod):
            member = getattr(member, "__func__")  # noqa: B009
        elif (inner := getattr_static(member, "__wrapped__", None)) is not None:
            member = inner
        else:
            break
    if type(member) is not FunctionType or str(member.__module__).startswith("totora."):
        return None
    return member
