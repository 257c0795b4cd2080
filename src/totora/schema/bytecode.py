"""Reads the instructions of functions. Their names can change with each Python, so they are checked before the first use."""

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
"""The instructions that the users of this module look for, with the arguments that they have in `_SAMPLE`."""


def instructions(code: CodeType | Callable[..., Any]) -> Iterator[dis.Instruction]:
    """Return the bytecode instructions of a function, as `dis.get_instructions` does.

    Raises RuntimeError if this Python lacks one of the `EXPECTED` instructions.
    """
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

    function: the instructions that put the called function on the stack, in their order.
    loading: the offsets that a frame may have while it executes the last of those instructions.
    calling: the offsets that it may have during the call.
    """

    function: Sequence[dis.Instruction]
    loading: range
    calling: range

    @property
    def names(self) -> list[object]:
        """The names by which the statement refers to the function: its last attribute, or else every name and constant
        in its expression.
        """
        last = self.function[-1]
        return [last.argval] if last.opname == "LOAD_ATTR" else [step.argval for step in self.function]

    @property
    def dotted_name(self) -> list[str]:
        """The variable and the attributes that lead to the function, or an empty list if it is computed in another
        way.
        """
        attributes: list[str] = []
        for step in reversed(self.function):
            if step.opname == "LOAD_ATTR":
                attributes.insert(0, step.argval)
            elif step.opname.startswith(_VARIABLES):
                return [step.argval, *attributes]
            elif step.opname == _STORE_AND_LOAD:
                return [step.argval[1], *attributes]
            else:
                break
        return []


_CALLS: Final = ("CALL", "CALL_KW", "CALL_FUNCTION_EX")
_VARIABLES: Final = ("LOAD_NAME", "LOAD_GLOBAL", "LOAD_DEREF", "LOAD_FAST")
_STORE_AND_LOAD: Final = "STORE_FAST_LOAD_FAST"
"""An instruction that can end one statement and begin the next one on the same line."""

_VALUES: Final = ("LOAD_", "CALL", "BINARY_", _STORE_AND_LOAD)
"""The beginnings of the names of the instructions whose result may be a function."""

_FUNCTION_SLOTS: Final = 2
"""The number of stack slots below the arguments of a call: the function, and its object or a placeholder."""


@lru_cache(maxsize=256)
def discarded_calls(code: CodeType) -> tuple[DiscardedCall, ...]:
    """Find the calls in a function's bytecode whose result is discarded at once."""
    flow = _Flow(code)
    return tuple(
        DiscardedCall(function, loading=flow.offsets(function[-1]), calling=flow.offsets(step))
        for position, step in enumerate(flow.steps)
        if step.opname in _CALLS
        and flow.after(position).opname == "POP_TOP"
        and (function := flow.function_of(position))
    )


class _Flow:
    """The instructions of a function, with the jumps that go forward."""

    def __init__(self, code: CodeType) -> None:
        self.steps: Final = list(instructions(code))
        self._positions: Final = {step.offset: position for position, step in enumerate(self.steps)}
        self._first_jumps: Final[dict[int, int]] = {}
        """The position of the first forward jump to each instruction, by the position of that instruction."""
        for position, step in enumerate(self.steps):
            if step.opcode in dis.hasjrel and step.argval > step.offset:
                self._first_jumps.setdefault(self._positions[step.argval], position)

    def offsets(self, step: dis.Instruction) -> range:
        """Return the offsets that a frame may have while it executes this instruction."""
        return range(step.offset, self.steps[self._positions[step.offset] + 1].offset)

    def after(self, position: int) -> dis.Instruction:
        """Return the instruction that runs after the one at `position`, following forward jumps and skipping no-ops."""
        step = self.steps[position + 1]
        if step.opname == "JUMP_FORWARD":
            return self.after(self._positions[step.argval] - 1)
        return self.after(position + 1) if step.opname in ("EXTENDED_ARG", "NOP") else step

    def function_of(self, call: int) -> list[dis.Instruction]:
        """Return the instructions that put the called function on the stack, for the call instruction at this position.

        This goes back from the call until the stack is empty. Any path will do, because all have the same depths.
        """
        found: list[dis.Instruction] = []
        position = call
        depth = 1 - _stack_effect(self.steps[call], jump=False)
        while depth > 0 and position > 0:
            jump = self._first_jumps.get(position)
            position = position - 1 if jump is None else jump
            step = self.steps[position]
            is_before_arguments = bool(found) or depth <= _FUNCTION_SLOTS
            if is_before_arguments and step.opname.startswith(_VALUES):
                found.append(step)
            if depth == 1 and step.opname == _STORE_AND_LOAD:
                break
            depth -= _stack_effect(step, jump=jump is not None)
        return found[::-1]


def _stack_effect(step: dis.Instruction, *, jump: bool) -> int:
    return dis.stack_effect(step.opcode, step.arg, jump=jump)


def _reads_attributes(a: Any) -> object:
    return a.one, a.other


@cache
def require_known_instructions() -> None:
    """Check that this Python has all `EXPECTED` instructions, and raise RuntimeError otherwise.

    Without this check, a search for a renamed instruction would find nothing, and take all code for harmless.
    """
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
