"""Pairs the fields of a record type with those of its former version, and so finds the new fields."""

from collections.abc import Iterator
from itertools import zip_longest
from typing import NamedTuple

from .schema import Field, Record


def field_pairs(former: Record, now: Record) -> Iterator[tuple[Field | None, Field | None]]:
    """Pair the fields of two records as decoding does: by stored name, or by position if the record is an array."""
    if now.in_order:
        return zip_longest(former.fields, now.fields)
    before = {field.name: field for field in former.fields}
    after = {field.name: field for field in now.fields}
    return ((before.get(name), after.get(name)) for name in before | after)


def new_fields(former: Record, now: Record) -> list[Field]:
    """Return the fields for which a value of the former record has no data."""
    return [new for old, new in field_pairs(former, now) if old is None and new is not None]


class RecordPair(NamedTuple):
    """A record of a former type, and the record that decodes its values in a new type.

    former_index, now_index: their indexes in `Schema.records`.
    was_hashed, is_hashed: the former or the new one is inside a key of a dictionary, or a member of a set.
    """

    former: Record
    now: Record
    former_index: int
    now_index: int
    was_hashed: bool
    is_hashed: bool

    @property
    def new_fields(self) -> list[Field]:
        return new_fields(self.former, self.now)

    def is_moved(self, new_field: Field) -> bool:
        """Whether one of `new_fields` is a former field of an array at a later position. That is never allowed."""
        return self.had_name(new_field.name)

    @property
    def stays_hashed(self) -> bool:
        return self.was_hashed and self.is_hashed

    def had_name(self, name: str) -> bool:
        """Whether the former record has a field with this stored name. In an array, it may be at any position."""
        return any(field.name == name for field in self.former.fields)
