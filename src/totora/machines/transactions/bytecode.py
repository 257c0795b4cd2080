"""Reads the instructions of functions. Their names can change with each Python, so they are checked before the first use."""

from __future__ import annotations

import dis
import sys
from collections.abc import Callable, Iterator
from functools import cache, lru_cache
from types import CodeType
from typing import Any, Final

_SAMPLE: Final = """
def outer(cell):
    def inner(a):
        global stored
        nonlocal cell
        import module
        stored = loaded
        cell = a is cell
        a.assigned = a.read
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
def discards_result(code: CodeType, offset: int) -> bool:
    """Whether the call at this offset is a statement of its own, so that nothing uses its result."""
    following = (step.opname for step in instructions(code) if step.offset > offset)
    return next(following, "") == "POP_TOP"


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
