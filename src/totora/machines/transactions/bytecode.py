"""Reads the instructions of functions. Their names can change with each Python, so they are checked before the first use."""

from __future__ import annotations

import dis
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import cache, lru_cache
from types import CodeType
from typing import Any, Final, NamedTuple

_SAMPLE: Final = """
def outer(cell):
    def inner(a):
        global stored
        nonlocal cell
        import module
        stored = loaded
        cell = a is cell
        a.assigned = a.read
        a(a == cell)
name
"""

EXPECTED: Final = frozenset(
    (
        ("IMPORT_NAME", "module"),
        ("STORE_GLOBAL", "stored"),
        ("LOAD_GLOBAL", "loaded"),
        ("STORE_DEREF", "cell"),
        ("IS_OP", 0),
        ("STORE_ATTR", "assigned"),
        ("LOAD_ATTR", "read"),
        ("LOAD_NAME", "name"),
        ("POP_TOP", None),
        ("CALL", 1),
        ("COMPARE_OP", "=="),
    )
)
"""The instructions that callers look for, with their arguments in the sample."""


def instructions(code: CodeType | Callable[..., Any]) -> Iterator[dis.Instruction]:
    """`dis.get_instructions`. Raises RuntimeError if this Python has other instructions than callers expect."""
    require_known_instructions()
    return dis.get_instructions(code)


def only_reads_attributes(code: CodeType) -> bool:
    """Whether a function has only the instructions of `lambda a: (a.one, a.other)`, whatever this Python calls them."""
    known = {step.opname for step in instructions(_reads_attributes)} | {"NOP", "EXTENDED_ARG"}
    return all(step.opname in known for step in instructions(code))


@lru_cache(maxsize=256)
def is_comparison(code: CodeType, offset: int) -> bool:
    """Whether the instruction at this offset is an operator such as `==`, and not a search in a collection."""
    reached = [step.opname for step in instructions(code) if step.offset <= offset]
    return reached[-1:] == ["COMPARE_OP"]


class DiscardedCall(NamedTuple):
    """A statement such as `self.jobs.put(job)`, whose result nothing uses.

    names: the variable and the attributes that give the function.
    loading, calling: the offsets at which it reads the last of these names, and calls the function.
    """

    names: tuple[str, ...]
    loading: range
    calling: range


_CALLS: Final = ("CALL", "CALL_KW", "CALL_FUNCTION_EX")
_VARIABLES: Final = (
    "LOAD_NAME",
    "LOAD_GLOBAL",
    "LOAD_DEREF",
    "LOAD_FAST",
    "LOAD_FAST_CHECK",
    "LOAD_FAST_BORROW",
)
_ATTRIBUTES: Final = ("LOAD_ATTR", "LOAD_METHOD")

_FUNCTION_SLOTS: Final = 2
"""Below the arguments of a call, the stack has the function, and its object or a placeholder."""


@lru_cache(maxsize=256)
def discarded_calls(code: CodeType) -> tuple[DiscardedCall, ...]:
    """Those that are certain. A statement with a branch, or with a computed function, is left out."""
    steps = [step for step in instructions(code) if step.opname != "EXTENDED_ARG" or step.is_jump_target]
    ends = (
        end for end, step in enumerate(steps) if step.opname == "POP_TOP" and steps[end - 1].opname in _CALLS
    )
    return tuple(filter(None, (_discarded_call(steps, end) for end in ends)))


def _discarded_call(steps: Sequence[dis.Instruction], end: int) -> DiscardedCall | None:
    """end: the position of the instruction that discards the result."""
    start = _start_of_expression(steps, end)
    if start is None:
        return None

    # Python 3.11 removes the arguments with an instruction of its own before the call.
    call = end - 2 if steps[end - 2].opname == "PRECALL" else end - 1
    arguments = call
    depth = 0
    for position in range(start, call):
        depth += _stack_effect(steps[position])
        if depth <= _FUNCTION_SLOTS:
            arguments = position + 1

    loads = [position for position in range(start, arguments) if steps[position].opname != "PUSH_NULL"]
    if not loads or steps[loads[0]].opname not in _VARIABLES:
        return None
    if any(steps[position].opname not in _ATTRIBUTES for position in loads[1:]):
        return None
    return DiscardedCall(
        names=tuple(steps[position].argval for position in loads),
        loading=range(steps[loads[-1]].offset, steps[loads[-1] + 1].offset),
        calling=range(steps[call].offset, steps[end].offset),
    )


def _start_of_expression(steps: Sequence[dis.Instruction], end: int) -> int | None:
    """The position from which the instructions before `end` leave one value on the stack. None: they have a branch."""
    values = 0
    for position in reversed(range(end)):
        values += _stack_effect(steps[position])
        if values == 1:
            return position
        if steps[position].is_jump_target:
            break
    return None


def _stack_effect(step: dis.Instruction) -> int:
    return dis.stack_effect(step.opcode, step.arg)


def _reads_attributes(a: Any) -> object:
    return a.one, a.other


@cache
def require_known_instructions() -> None:
    """Raises RuntimeError. A search for a renamed instruction would find nothing, and take all code for harmless."""
    found = list(_all_in(compile(_SAMPLE, "<sample>", "exec")))
    if missing := sorted(opname for opname, argument in EXPECTED if (opname, argument) not in found):
        raise RuntimeError(
            f"totora cannot examine functions, because the bytecode of Python {sys.version.split()[0]} "
            f"has no {', '.join(missing)}: upgrade totora, or use an earlier Python"
        )


def _all_in(code: CodeType) -> Iterator[tuple[str, object]]:
    for step in dis.get_instructions(code):
        yield step.opname, step.argval
        if isinstance(step.argval, CodeType):
            yield from _all_in(step.argval)
