"""The description of a generated program. It knows nothing about totora.

Values are plain JSON. An enum member is its ID, and a record is a dictionary by the IDs of its fields, with the name
of its class under the empty key.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from hashlib import blake2b
from typing import Any

VALUES = {
    "int": (0, 1, 7),
    "bool": (False, True),
    "str": ("", "a", "b"),
    "list[int]": ([], [0], [1, 2]),
    "float": (0.5, -2.25),
    "None": (None,),
}
RECORDS = ("Part", "Row", "Job", "Receipt")
OBJECTS = ("Queue", "Dict", "Set")
NUMBER_MAX = 3
"""The greatest `Row.number` that a strict `__post_init__` leaves as it is."""
ITEMS_MAX = 3
"""A list of records keeps this many of the latest."""


def choose(options, *seed):
    """One of the options, or None. Removing another option does not change the choice, which helps shrinking."""

    def rank(option):
        return blake2b(repr((getattr(option, "id", option), seed)).encode()).digest()

    return max(options, key=rank, default=None)


@dataclass(frozen=True)
class Slot:
    """Something with a name: a field, a parameter, an enum member, an attribute or a ready-made object.

    id: its first name, which is unique among all releases.
    owner: a record, "Parameters", the enum "Color", the transactional class "Shop", or "Service".
    types: the members of its union. The first one is the type of the default.
    added, removed: the versions in its marks; 0: it has no such mark.
    """

    id: str
    name: str
    owner: str
    kind: str
    types: tuple[str, ...] = ()
    default: Any = None
    added: int = 0
    removed: int = 0
    declares_name: bool = True


@dataclass(frozen=True)
class Change:
    """What an edit has done. slot: its subject before the edit, or the new one."""

    kind: str
    mark: str
    slot: Slot | None


@dataclass(frozen=True)
class Program:
    """One release. Indexes and migrations belong to the table `rows`, which every program has.

    parent: the release that was edited to get this one.
    indexes: the ID of a field, and "index" or "unique".
    migrations: the ID of the field that each one fills, and its version.
    post_init: what `Row.__post_init__` does with `number`: "checks", "rejects" or "clamps".
    saves: whether a command takes a `Row`. sends: whether callers also pass it rows that they have not read.
    prunes: whether a command deletes one row and creates another.
    renames_migrations: whether the methods of its migrations have other names than at first.
    """

    style: str
    is_frozen: bool
    slots: tuple[Slot, ...]
    number: int = 0
    parent: Program | None = None
    changes: tuple[Change, ...] = ()
    version: int = 1
    narrowed_in: tuple[int, ...] = ()
    baseline: int = 1
    indexes: tuple[tuple[str, str], ...] = ()
    migrations: tuple[tuple[str, int], ...] = ()
    post_init: str | None = None
    saves: bool = False
    sends: bool = False
    prunes: bool = False
    renames_migrations: bool = False

    def of(self, *owners):
        return [each for each in self.slots if each.owner in owners and not each.removed]

    def slot(self, id):
        return next((each for each in self.slots if each.id == id and not each.removed), None)

    def has_class(self, name):
        used = "Parameters" if name == "Receipt" else name
        return any(each.owner == name or used in each.types for each in self.slots)

    def with_slot(self, slot, **changes):
        slots = {each.id: each for each in self.slots} | {slot.id: replace(slot, **changes)}
        return replace(self, slots=tuple(slots.values()))

    def without(self, slot):
        return replace(self, slots=tuple(each for each in self.slots if each.id != slot.id))

    def values(self, slot):
        """All values that this release writes to a slot that holds no record."""
        if slot.id == "number":
            return list(range(NUMBER_MAX + (1 if self.post_init in ("rejects", "clamps") else 3)))
        known = VALUES | {"Color": [each.id for each in self.of("Color")]}
        return [value for name in slot.types for value in known[name]]

    def is_record(self, slot):
        return slot.types[0] in (*RECORDS, "Parameters")

    def false_value(self, slot):
        if self.is_record(slot):
            fields = (each for each in self.of(slot.types[0]) if each.kind != "derived")
            return {"": slot.types[0]} | {each.id: self.false_value(each) for each in fields}
        return self.values(slot)[0]

    def value(self, slot, *seed, share=3):
        """A value for a slot. share: how many of four fields get any value instead of their default."""
        if not self.is_record(slot):
            values = self.values(slot)
            # Faults gather at false values, and at the last member of a type, which edits add and remove.
            groups = values, values, [each for each in values if not each] or values, values[-1:]
            return choose(groups[choose(range(4), "group", slot.id, *seed)], slot.id, *seed)
        record = {"": slot.types[0]}
        for each in self.of(slot.types[0]):
            if each.kind != "derived":
                is_given = self.is_record(each) or choose(range(4), "given", each.id, *seed) < share
                record[each.id] = self.value(each, *seed, share=share) if is_given else each.default
        return record


def smallest(style, is_frozen):
    slots = (
        Slot("number", "number", "Row", "field", ("int",), 0),
        Slot("rows", "rows", "Shop", "table", ("Row",)),
    )
    return Program(style, is_frozen, slots)
