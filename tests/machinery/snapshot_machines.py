"""A table of state machines: each kind of state with each way to write `snapshot` and `restore`, correct or mistaken.

A command is a number. Each machine counts its commands in `count`, and keeps their numbers in `items`.
"""

from array import array
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable
from copy import deepcopy
from dataclasses import dataclass
from itertools import chain
from typing import Any, NamedTuple

from msgspec.json import decode, encode

from totora.machines import Buckets

NUMBERS = range(4)


class State(NamedTuple):
    """add: stores a number. view: the live members. numbers: those that one member stands for."""

    new: Callable[[], Any]
    add: Callable[[Any, int], object]
    view: Callable[[Any], Iterable[Any]] = iter
    numbers: Callable[[Any], list[int]] = lambda number: [number]


@dataclass(slots=True)
class Record:
    numbers: list[int]


def _increment(counts, key):
    counts[key] += 1


def _items(mapping):
    return mapping.items()


def _repeated(item):
    return [int(item[0])] * item[1]


STATES = {
    "list": State(list, list.append),
    "deque": State(deque, deque.append),
    "bytearray": State(bytearray, bytearray.append),
    "set": State(set, set.add),
    "growing dict": State(Counter, _increment, _items, _repeated),
    "fixed dict": State(lambda: dict.fromkeys(NUMBERS, 0), _increment, _items, _repeated),
    "ordered dict": State(lambda: OrderedDict.fromkeys(NUMBERS, 0), _increment, _items, _repeated),
    "array": State(lambda: array("q", [0 for _ in NUMBERS]), _increment, enumerate, _repeated),
    "buckets": State(
        lambda: Buckets((str(number), 0) for number in NUMBERS),
        lambda buckets, number: _increment(buckets, str(number)),
        _items,
        _repeated,
    ),
    "nested lists": State(
        lambda: [[] for _ in NUMBERS], lambda lists, number: lists[number].append(number), iter, list
    ),
    "records": State(
        lambda: {number: Record([]) for number in NUMBERS},
        lambda records, number: records[number].numbers.append(number),
        dict.values,
        lambda record: record.numbers,
    ),
}


def _each(members, part):
    for member in members:
        yield part(member)


def _reusing_a_buffer(parts):
    buffer = bytearray()
    for part in parts:
        buffer[:] = part
        yield buffer


def _copying_late(machine):
    yield from list(map(machine.part, machine.members()))


class _Reader:
    def __init__(self, machine):
        self.machine = machine

    def __iter__(self):
        return _each(self.machine.members(), self.machine.part)


def _with_count(parts):
    return lambda self: chain([encode(self.count)], parts(self))


def _generator_function(self):
    yield encode(self.count)
    yield from map(self.part, self.members())


def _copy(machine):
    return deepcopy(list(machine.members()))


CORRECT = {
    "yield": _generator_function,
    "list": lambda self: list(_generator_function(self)),
    "iterator of a tuple": lambda self: iter(tuple(_generator_function(self))),
    "expression over a copy": _with_count(lambda self: (self.part(each) for each in _copy(self))),
    "reused buffer": _with_count(lambda self: _reusing_a_buffer(map(self.part, _copy(self)))),
}

LAZY = {
    "expression": _with_count(lambda self: (self.part(each) for each in self.members())),
    "map": _with_count(lambda self: map(self.part, self.members())),
    "helper": _with_count(lambda self: _each(self.members(), self.part)),
    "iterable": _with_count(_Reader),
    "late copy": _with_count(_copying_late),
}

SNAPSHOTS = CORRECT | LAZY | {"shallow copy": _with_count(lambda self: map(self.part, list(self.members())))}


def is_mistaken(state: str, snapshot: str) -> bool:
    return snapshot in LAZY or (snapshot == "shallow copy" and state in ("nested lists", "records"))


def _replace(self, count):
    self.items = self.new()


def _replace_unless_empty(self, count):
    if count:
        self.items = self.new()


MERGING = {"never cleared": lambda self, count: None, "kept if empty": _replace_unless_empty}


def machine_of(state: str, snapshot: str, clear: Callable[[Any, int], None] = _replace) -> type:
    """clear: what `restore` does before it adds the numbers."""
    kind = STATES[state]

    class Machine:
        new = staticmethod(kind.new)

        def __init__(self):
            self.count = 0
            self.items = kind.new()

        def apply(self, number: int) -> None:
            self.count += 1
            kind.add(self.items, number)

        def query(self, _: None) -> list[int]:
            return sorted(chain.from_iterable(map(kind.numbers, self.members())))

        def members(self):
            return kind.view(self.items)

        def part(self, member):
            return encode(kind.numbers(member))

        def restore(self, parts):
            self.count = decode(next(parts))
            clear(self, self.count)
            for number in chain.from_iterable(map(decode, parts)):
                kind.add(self.items, number)

    Machine.snapshot = SNAPSHOTS[snapshot]
    return Machine


class Lines:
    """Its state consists of bytes, so `snapshot` can return it without encoding anything."""

    def __init__(self):
        self.items = [bytearray()]

    def apply(self, number: int) -> None:
        self.items[-1].append(number)
        self.items.append(bytearray())

    def query(self, _: None) -> list[int]:
        return sorted(b"".join(self.items))

    def restore(self, parts):
        self.items = list(map(bytearray, parts))


SHARING = {
    name: type("Sharing", (Lines,), {"snapshot": snapshot})
    for name, snapshot in {
        "own list": lambda self: self.items,
        "iterator of the own list": lambda self: iter(self.items),
        "own buffers": lambda self: tuple(self.items),
    }.items()
}
"""Mistaken machines that return parts of their state itself."""
