"""A row for each public call of `Node` and `Client`, from which the cells with wrong arguments are generated."""

import inspect
from collections.abc import Callable
from decimal import Decimal
from enum import Enum, IntEnum, auto
from typing import Any, NamedTuple

from totora import AppendRequest, Client, IndexRange, Node, Stale, Wanted
from totora.raft.api.members import Members
from totora.sim.world import PORT


class Given(Enum):
    """Stands for a correct argument that exists only when the cluster runs."""

    COMMAND = auto()
    COMMANDS = auto()
    QUERY = auto()
    CALLBACK = auto()
    METHOD = auto()


ADDRESS = "host-3", PORT
"""The address of node 3."""

ROWS = {
    "acknowledge": {"id": 3},
    "append": {"entries": Given.COMMANDS},
    "apply": {"command": Given.COMMAND},
    "compare": {},
    "entries": {},
    "events": {},
    "finalize": {},
    "history": {},
    "index_range": {"start_index": 1, "end_index": 2},
    "leaders": {},
    "leading": {},
    "membership": {},
    "metrics": {},
    "propose": {"entry": Given.COMMAND},
    "query": {"query": Given.QUERY},
    "read_index": {},
    "repair": {"id": 3, "source": 1},
    "run": {"ask": Given.METHOD},
    "serve": {"connection": None},
    "snapshot": {"id": 3},
    "start": {},
    "status": {},
    "statuses": {},
    "stop": {},
    "stopped": {},
    "submit": {"request": IndexRange(1, 2), "respond": Given.CALLBACK},
    "submit_command": {"command": Given.COMMAND, "respond": Given.CALLBACK},
    "submit_query": {"query": Given.QUERY, "respond": Given.CALLBACK},
    "transfer": {"target": 1},
    "trim": {"before": 1},
    "wait": {"ask": Given.METHOD},
    "watch": {"from_index": 1},
    # These changes leave the members as they are, so that each cell finds the same cluster.
    "members.add": {"id": 3, "address": ADDRESS, "if_needed": True},
    "members.change": {"if_needed": True},
    "members.demote": {"id": 9, "if_needed": True},
    "members.lease": {"seconds": None, "if_needed": True},
    "members.list": {},
    "members.move": {"addresses": {3: ADDRESS}, "if_needed": True},
    "members.promote": {"id": 3, "if_needed": True},
    "members.remove": {"id": 9, "if_needed": True},
    "members.replace": {"old": 9, "new": 3, "address": ADDRESS, "if_needed": True},
}
"""The correct arguments of each call. A cell replaces one of them, or an optional one that is not listed."""

SHAPES = {
    "add": {
        "[{}]": lambda value: [value],
        "[Wanted({})]": lambda value: [Wanted(value)],
        "[Wanted(3, *ADDRESS, {})]": lambda value: [Wanted(3, *ADDRESS, value)],
    },
    "address": {"(host, {})": lambda value: (ADDRESS[0], value)},
    "addresses": {"{{{}: ADDRESS}}": lambda value: {value: ADDRESS}},
    "entries": {"[{}]": lambda value: [value]},
    "read": {"Stale({})": Stale},
    "remove": {"[{}]": lambda value: [value]},
    "request": {
        "AppendRequest({})": AppendRequest,
        "IndexRange({}, 2)": lambda value: IndexRange(value, 2),
        "IndexRange(1, {})": lambda value: IndexRange(1, value),
    },
}
"""The ways to put a wrong value inside an argument, by the name of the parameter."""


class Integer:
    """Like an integer of numpy: it equals an `int`, but is none."""

    def __init__(self, value):
        self._value = value

    def __index__(self):
        return self._value

    def __eq__(self, other):
        return self._value == other

    def __hash__(self):
        return hash(self._value)

    def __bool__(self):
        return bool(self._value)


class DerivedInt(int):
    pass


class DerivedStr(str):
    __slots__ = ()


NUMBERS = {
    "float": float,
    "Decimal": Decimal,
    "IntEnum": lambda value: IntEnum("Number", {"ONLY": value})(value),
    "Integer": Integer,
    "DerivedInt": DerivedInt,
}
"""The functions that make an equal number of another type."""

MEANINGLESS = "object()"

VALUES = {
    MEANINGLESS: object(),
    "None": None,
    "True": True,
    "0": 0,
    "-1": -1,
    "2**64": 2**64,
    "2.5": 2.5,
    "nan": float("nan"),
    "inf": float("inf"),
    "'2'": "2",
    "surrogate": "\ud800",
    "b'x'": b"x",
    "DerivedStr": DerivedStr(ADDRESS[0]),
    "[9]": [9],
    "()": (),
    "{9: 9}": {9: 9},
    "bool": bool,
    "ValueError()": ValueError(),
    # No member has this ID, so no valid change of the members results.
    **{f"{name}(9)": convert(9) for name, convert in NUMBERS.items()},
}


class Cell(NamedTuple):
    """A call in which one parameter gets a wrong value. `shape` puts that inside the argument."""

    call: str
    parameter: str
    value: str
    shape: str = "{}"

    def __str__(self):
        return f"{self.call}({self.parameter}={self.shape.format(self.value)})"

    def argument(self):
        value = VALUES[self.value]
        return value if self.shape == "{}" else SHAPES[self.parameter][self.shape](value)


def public_calls(kind: type[Node] | type[Client]) -> dict[str, Callable[..., Any]]:
    return {
        prefix + name: member
        for prefix, owner in (("", kind), ("members.", Members))
        for name, member in inspect.getmembers(owner, callable)
        if not name.startswith("_")
    }


def parameters_of(function):
    """Return the names of a method's parameters, without `self`, `*args` and `**kwargs`."""
    _, *parameters = inspect.signature(function).parameters.values()
    return [each.name for each in parameters if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]


def cells_of(kind):
    return [
        Cell(call, parameter, value, shape)
        for call, function in public_calls(kind).items()
        for parameter in parameters_of(function)
        for shape in ("{}", *SHAPES.get(parameter, ()))
        for value in VALUES
    ]
