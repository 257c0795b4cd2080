"""Reads from the code of a record's hooks and default factories what their results alone cannot tell."""

from collections.abc import Iterator
from dis import Instruction, get_instructions
from inspect import isfunction, unwrap
from types import FunctionType
from typing import Any, Final

from .analyses import once_per_type
from .type_info import HOOKS

_CLOCKS: Final = frozenset(("today", "now", "utcnow", "time", "time_ns"))
_RANDOM: Final = frozenset(("random", "randint", "randrange", "randbelow", "choice", "choices", "sample"))


@once_per_type
def derived_attributes(kind: Any) -> frozenset[str]:
    """Return the attributes that the hooks of a class, and the methods that these name, compute from the record.

    An example is `self.total = sum(self.prices)`. In contrast, `self.items = []` only gives an attribute its first value,
    so a later value would be lost. The values cannot tell these cases apart: after `prices.clear()`, a stale index and a
    filled list both arrive empty.
    """
    names, derived = list(HOOKS), set[str]()
    for name in names:
        for member in filter(isfunction, (vars(base).get(name) for base in kind.__mro__)):
            function = unwrap(member)
            derived.update(_derived_in(function))
            names += [each for each in function.__code__.co_names if each not in names]
    return frozenset(derived)


def _derived_in(function: FunctionType) -> Iterator[str]:
    """Yield the attributes that a function assigns or fills from its variables."""
    steps = list(get_instructions(function))
    own_name = next(iter(function.__code__.co_varnames), None)
    for at, step in enumerate(steps):
        if step.opname == "STORE_ATTR":
            # Each target of the assignment loads its record, so only a further variable is a source of data.
            statement = _statement_at(steps, at)
            targets = sum(each.opname == "STORE_ATTR" for each in statement)
            if len(_variables_read(statement)) > targets and not _only_copies(steps, at, own_name):
                yield step.argval
        # A loop fills a collection, as in `self.positions[price] = at`.
        elif step.opname == "LOAD_ATTR" and set(_variables_read(_statement_at(steps, at))) - {own_name}:
            yield step.argval


def _only_copies(steps: list[Instruction], at: int, own_name: str | None) -> bool:
    """Whether an assignment only copies a field, as `self.left = self.quantity` does.

    Such an attribute would be needless if it followed that field, so this is only its first value.
    """
    # The three instructions before the assignment load the record, its field, and the record again.
    return steps[at - 3].argval == own_name and steps[at - 2].opname == "LOAD_ATTR"


def _statement_at(steps: list[Instruction], at: int) -> list[Instruction]:
    """Return the instructions of the statement around this one.

    An assignment evaluates its value first, even if that value continues in later lines.
    """
    line, start, end = steps[at].line_number or 0, at, at + 1
    while start > 0 and (steps[start - 1].line_number or 0) >= line:
        start -= 1
    while end < len(steps) and steps[end].line_number == line:
        end += 1
    return steps[start:end]


def _variables_read(statement: list[Instruction]) -> list[str]:
    """Return each read of a variable that the statement has not set itself, as a comprehension does."""
    read, own = list[str](), set[str]()
    for step in statement:
        if step.opname.endswith(("FAST", "BORROW", "CHECK", "DEREF")):
            # One instruction can handle two variables, as `STORE_FAST_LOAD_FAST` does.
            actions = [word for word in step.opname.split("_") if word in ("LOAD", "STORE")]
            variables = step.argval if isinstance(step.argval, tuple) else (step.argval,)
            for action, variable in zip(actions, variables, strict=False):
                if action == "STORE":
                    own.add(variable)
                elif variable not in own:
                    read.append(variable)
    return read


def names_clock_or_random(factory: Any) -> bool:
    """Whether a default factory, or a function that it names, seems to read a clock or to draw a random number.

    Two calls in a row may then give the same value, as with `date.today`, although a replay would get another.
    """
    functions = [factory]
    for function in functions:
        names = function.__code__.co_names if isfunction(function) else (getattr(function, "__name__", ""),)
        if not (_CLOCKS | _RANDOM).isdisjoint(names):
            return True
        if isfunction(function):
            named = filter(isfunction, map(function.__globals__.get, names))
            functions += [each for each in named if each not in functions]
    return False
