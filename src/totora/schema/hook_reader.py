"""Reads from the code of a record's hooks and default factories what their results alone cannot tell."""

from collections.abc import Iterator
from dis import Instruction
from inspect import isbuiltin, isfunction, ismodule, unwrap
from itertools import pairwise
from types import FunctionType
from typing import Any, Final

from .analyses import once_per_type
from .bytecode import instructions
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
    """Yield the attributes that a function assigns or fills with data that comes from its record."""
    steps = list(instructions(function))
    own_name = next(iter(function.__code__.co_varnames), "")
    from_record = {own_name}  # Other variables join once they get a value from one of these.
    for at, step in enumerate(steps):
        statement = _statement_at(steps, at)
        read, assigned = _variables(statement)
        sources = [each for each in read if each in from_record]
        from_record.update(assigned if sources else ())
        if step.opname == "STORE_ATTR":
            # Each target of the assignment loads its record, so only a further variable is a source of data.
            targets = sum(each.opname == "STORE_ATTR" for each in statement)
            if len(sources) > targets and not _only_copies(steps, at, own_name):
                yield step.argval
        elif step.argval in ("__setattr__", "setattr"):
            # A frozen record writes `object.__setattr__(self, "total", sum(self.prices))`.
            names = [each.argval for each in statement if each.opname == "LOAD_CONST"][:1]
            yield from names if len(sources) > 1 else ()
        elif step.opname == "LOAD_ATTR":
            # A loop fills a collection, as in `self.positions[price] = at` or `self.names.add(name)`.
            has_item = any(each.opname == "STORE_SUBSCR" for each in statement)
            if set(sources) - {own_name} and (has_item or steps[at + 1].opname == "LOAD_ATTR"):
                yield step.argval


def _only_copies(steps: list[Instruction], at: int, own_name: str) -> bool:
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


def _variables(statement: list[Instruction]) -> tuple[list[str], set[str]]:
    """Return each read of a variable that the statement has not assigned before, and the variables that it assigns."""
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
    return read, own


def is_constructor(member: object) -> bool:
    """Whether this is a class method that calls its class, as `return cls(*row)` does."""
    if not isinstance(member, classmethod) or not isfunction(function := member.__func__):
        return False
    own_name = function.__code__.co_varnames[:1]
    pairs = pairwise(instructions(function))
    return any(load.argval in own_name and after.opname == "PUSH_NULL" for load, after in pairs)


def names_clock_or_random(factory: Any) -> bool:
    """Whether a default factory, or a function that it names, seems to read a clock or to draw a random number.

    Two calls in a row may then give the same value, as with `date.today`, although a replay would get another.
    """
    functions = [factory]
    for function in functions:
        if not isfunction(function):
            return getattr(function, "__name__", "") in _CLOCKS | _RANDOM and not isinstance(function, type)
        named = {name: function.__globals__.get(name) for name in function.__code__.co_names}
        # With the package `datetime`, `time(9, 0)` is a constant. The clock is `time.time`.
        if "datetime" in named or not (ismodule(named.get("time")) or isbuiltin(named.get("time"))):
            named.pop("time", None)
        if not (_CLOCKS | _RANDOM).isdisjoint(named):
            return True
        functions += [each for each in named.values() if isfunction(each) and each not in functions]
    return False
