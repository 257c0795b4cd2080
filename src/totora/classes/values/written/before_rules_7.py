"""How entries with a feature level before `Rule.STORED_AS_WRITTEN` check and encode values.

Nothing here may change its effect.

Rows are compared with `==` inside sets, keys and `Any`. Jobs, events and timers are not compared, but rewritten.
"""

import reprlib
from collections.abc import Callable, Iterable
from datetime import datetime, time
from itertools import chain, repeat
from operator import attrgetter
from typing import Any, Final, NamedTuple

from msgspec import UNSET

from ....errors import InvalidRequest
from ....raft.wire.entries import EntryCodec
from ....rules import Rule
from ....schema.depth import DEPTH_MAX, is_too_deep
from ....schema.lossless import check_zone
from ....schema.models import encode
from ..hints import in_order
from ..layout import Access, Branch, Layout, Variant
from ..unset_fields import completed
from .check import Check, Checks
from .comparison import Difference, changed

_UNTYPED: Final = Layout()


def checks_of(rules: int) -> Checks:
    """Choose how written values are checked in an entry of this feature level that every node executes."""
    return Checks.AS_WRITTEN if rules >= Rule.STORED_AS_WRITTEN else Checks.FORMER


def encode_in_order(codec: EntryCodec[Any], value: Any, depth_max: int = DEPTH_MAX) -> bytes:
    """Encode an event or the call of a timer, with sorted lists in place of sets.

    Raises InvalidRequest if the value has the wrong type, or is nested too deeply.
    """
    encoded = codec.encode(value)
    if isinstance(value, str | bytes):
        return encoded
    # Check the depth first. Otherwise the version of Python would decide whether `in_order` has enough stack.
    if is_too_deep(encoded, depth_max):
        raise InvalidRequest(
            f"the value has more than {DEPTH_MAX} levels: refer to other records by their keys"
        )
    return codec.encode(in_order(value))


def job_encoder(hint: Any) -> Callable[[Any], bytes]:
    """Return a function that encodes a job with all its fields set, or raises InvalidRequest if it cannot."""
    codec: EntryCodec[Any] = EntryCodec(hint, are_members=True, name="value type")
    return lambda job: codec.encode(in_order(completed(codec.decode(encode_in_order(codec, job)))))


def row_check(layout: Layout, check: Check) -> Check:
    """Build the check that rows get before feature level 7, with the decoder of the current `check`."""
    return Check(check.decode, _RowComparison(layout).of_row, check.finish, encode)


class _Record(NamedTuple):
    """How to compare the records of one class.

    plain_fields: returns the class, and the fields that `==` can compare.
    others: the fields that need a deeper comparison.
    """

    plain_fields: Callable[[Any], object]
    others: tuple[Branch, ...]


class _RowComparison:
    """Compares values of one type.

    Records are compared by their classes and fields. Their own `==` would not do: it may ignore fields or compare identities, and
    for NaN it depends on the version of Python. All other values are compared with `==`, but NaN equals NaN, and a time zone must
    not be lost.
    """

    def __init__(self, layout: Layout) -> None:
        variants = set(layout.within())
        self._special: Final = {each for each in variants if any(map(_is_special, each.within))}
        """The classes in the type whose values cannot be compared with `==` alone."""
        self._records: Final = {each: self._record(each) for each in variants if _is_record(each)}
        self._flat: Final = {
            each.kind: record.plain_fields
            for each in layout.values()
            if (record := self._records.get(each)) is not None and not record.others
        }
        """For each class of rows whose fields can all be compared with `==`, a function that returns those fields."""
        self._layout: Final = layout

    def of_row(self, written: Any, read: Any) -> Difference | None:
        """Return the first difference between a written row and its decoded copy, or None."""
        if (fields := self._flat.get(type(written))) is not None:
            try:
                if fields(written) == fields(read):
                    return None
            except AttributeError:
                pass
        return self.difference(written, read, self._layout)

    def _record(self, variant: Variant) -> _Record:
        others = tuple(
            each for each in variant.branches if not self._special.isdisjoint(each.layout.values())
        )
        return _Record(
            attrgetter("__class__", *(each.name for each in variant.branches if each not in others)), others
        )

    def difference(self, written: Any, read: Any, layout: Layout) -> Difference | None:
        """Return the first difference between a written value and its decoded copy, or None.

        Each level of the values needs one frame of the stack.
        """
        variant = layout.get(type(read))
        if variant is not None and (record := self._records.get(variant)) is not None:
            if type(written) is not type(read):
                return changed(written, read)
            try:
                is_equal = record.plain_fields(written) == record.plain_fields(read)
            except AttributeError:
                is_equal = False
            for field in record.others if is_equal else variant.branches:
                name = field.name
                if found := self.difference(
                    getattr(written, name, UNSET), getattr(read, name, UNSET), field.layout
                ):
                    return found.within(f".{name}")
            return None
        if variant not in self._special and written == read:
            return None
        if not isinstance(read, dict | list | tuple):
            return _difference_of_single(written, read)
        if not _has_same_items(written, read):
            return changed(written, read)
        for key, inner in _items(read, variant):
            if found := self.difference(written[key], read[key], inner):
                return found.within(f"[{reprlib.repr(key)}]")
        return None


def _is_record(variant: Variant) -> bool:
    return variant.record is not None and not issubclass(variant.kind, dict | tuple)


def _is_special(variant: Variant) -> bool:
    return _is_record(variant) or variant.kind in (datetime, time)


def _has_same_items(written: Any, read: dict[Any, Any] | list[Any] | tuple[Any, ...]) -> bool:
    """Whether both are the same kind of collection, with the same keys or length."""
    if isinstance(read, dict):
        return isinstance(written, dict) and written.keys() == read.keys()
    return isinstance(written, list if isinstance(read, list) else tuple) and len(written) == len(read)


def _items(read: Any, variant: Variant | None) -> Iterable[tuple[Any, Layout]]:
    """Return the keys or indexes of a collection, each with the layout of its item."""
    keys = read if isinstance(read, dict) else range(len(read))
    branches = () if variant is None else variant.branches
    if branches and branches[0].access is Access.KEY:
        return [(each.name, each.layout) for each in branches if each.name in read]
    if branches and branches[0].stored is None:
        return zip(keys, repeat(branches[-1].layout))
    return zip(keys, chain((each.layout for each in branches), repeat(_UNTYPED)), strict=False)


def _difference_of_single(written: Any, read: Any) -> Difference | None:
    if isinstance(written, datetime | time) and written.tzinfo is not None:
        try:
            check_zone(written, "")
        except ValueError as error:
            return Difference("", str(error))
    is_nan = type(written) is type(read) and written != written and read != read
    return None if is_nan or written == read else changed(written, read)
