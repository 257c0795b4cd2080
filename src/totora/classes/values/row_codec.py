"""`RowCodec`: encodes the rows of one attribute, and refuses a value that it could not read back."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from copy import copy, deepcopy
from functools import cached_property, partial
from typing import Any, Final

from msgspec import inspect as mi

from ...errors import LocalFailure
from ...schema.decoding import decoder_of, reader_of
from ...schema.exact import exact_test
from ...schema.fitting import Unfit
from ...schema.lost_parts import LostParts
from ...schema.models import encode
from ...schema.schema_reader import schema_of
from ...schema.translation import FromStored, ToStored
from ...schema.type_info import (
    HOOKS,
    MAP_TYPES,
    ModelType,
    SetField,
    classes_in,
    fields_of,
    set_field,
    types_in,
)
from ..schema.reading import LEFT_OUT, Reading
from .hints import in_order
from .layout import Layout
from .stored_fields import is_changed
from .unknown_attributes import UnknownAttributes
from .unset_fields import completed
from .written import before_rules_7
from .written.check import Check, Checks, Unstorable, encode_written, failure_of
from .written.comparison import Comparison, Difference

_AS_WRITTEN: Final = Checks.AS_WRITTEN
"""An alias for speed: reading the member from its enum would take a tenth of the time for encoding a small row."""

_EXACT_BYTES: Final = 256
"""The size above which an encoded row is copied, because msgspec's result has up to 50 % of unused memory."""


class RowCodec:
    """The encoding of values of one type. It is the one that a snapshot of a plain class has for them.

    Whether a value is refused never depends on the bytes that it was decoded from: these differ between replicas, for example in
    the order of sets, and so would the outcome of the command.

    decode: raises anything if `__post_init__` of the user does.
    reading: fills in missing fields of a row as a part of `decode`, or None if no row needs that.
    from_stored: gives the renamed fields in a row their present names.
    mutable: the classes of values that can be changed in place.
    may_change: whether a value, or anything inside it, can be changed in place.
    changing: the classes at any depth whose values can be changed in place, or contain something that can.
    is_flat: nothing inside a value can be changed in place.
    may_be_deep: whether the type allows any depth.
    has_hooks: whether decoding runs a `__post_init__`.
    lost_parts: a further check if the type has a `frozendict`, into which the other checks do not look, or else None.
    """

    def __init__(self, hint: Any) -> None:
        comparison = Comparison(hint)
        self._layout: Final = comparison.layout
        schema = schema_of(hint, allows_custom=True)
        self._to_stored = to_stored = ToStored(schema)
        from_stored = FromStored(schema)
        decode = reader_of(hint)
        self.from_stored: Final = from_stored
        finish = (lambda row, _: to_stored(row)) if to_stored.is_needed else None
        self._check: Final = Check(decoder_of(hint), comparison.difference, finish, is_exact=exact_test(hint))
        read: Callable[[bytes], Any] = (
            (lambda row: decode(from_stored(row))) if from_stored.is_needed else decode
        )
        self.mutable: Final = frozenset(each.kind for each in self._layout.values() if each.is_mutable)
        self.may_change: Final = any(each.may_change for each in self._layout.values())
        self.changing: Final = frozenset(
            (dict, list, *(each.kind for each in self._layout.within() if each.may_change))
        )
        self._mutable_within: Final = {each.kind for each in self._layout.within() if each.is_mutable}
        inner = [branch.layout for each in self._layout.values() for branch in each.branches]
        self.is_flat: Final = not any(each.may_change for layout in inner for each in layout.values())
        self._has_sets: Final = any(each.kind in (set, frozenset) for each in self._layout.within())
        self.may_be_deep: Final = self._layout.is_recursive
        self.has_hooks: Final = any(hasattr(each, name) for each in classes_in(hint) for name in HOOKS)
        self.unknown_attributes: Final = UnknownAttributes(self._layout)
        has_frozen_dict = any(
            isinstance(each, MAP_TYPES) and type(each) is not mi.DictType for each in types_in(hint)
        )
        self.lost_parts: Final = LostParts(hint) if has_frozen_dict else None
        shared = {id(each) for default in _defaults(self._layout) for each in self._walk(default)}
        self.decode: Callable[[bytes], Any] = partial(self._unshared, read, shared) if shared else read
        self.reading: Reading | None = None

    def with_reading(self, reading: Reading) -> RowCodec:
        """Return a copy of this codec that passes each row through `reading`, which fills in missing fields."""
        codec = copy(self)
        decode = self.decode
        codec.reading, codec.decode = reading, lambda row: decode(reading(row))
        return codec

    def prepared(self, row: bytes) -> bytes:
        """Return a row with its missing fields filled in, for a reader that does not know the defaults in the log."""
        return row if self.reading is None else self.reading(row)

    def _unshared(self, read: Callable[[bytes], Any], shared: set[int], row: bytes) -> Any:
        """Decode a row, and copy the value if it contains a mutable default of its class.

        Otherwise all rows that are older than a field would share that one object.
        """
        value = read(row)
        return value if shared.isdisjoint(map(id, self._walk(value))) else deepcopy(completed(value))

    @cached_property
    def _former_check(self) -> Check:
        return before_rules_7.row_check(self._layout, self._check)

    def encode(self, value: Any, checks: Checks = Checks.AS_WRITTEN) -> bytes:
        """Encode a value as a row. Raises Unstorable if it would not be read back as it is."""
        try:
            if checks is not _AS_WRITTEN:
                try:
                    return self._former_check.stored(value)
                except Unstorable:
                    if checks is Checks.FORMER:
                        raise
            row = self._check.stored(value)
            if len(row) > _EXACT_BYTES:
                row = bytes(memoryview(row))
            return row if self.reading is None else self.reading.written(row)
        except Unfit as unfit:
            raise Unstorable(Difference(unfit.path, LEFT_OUT)) from None
        except RecursionError as error:
            # Treat this as a failure of this node, and not as the outcome of the command.
            # The value's depth is within the limit, so replicas with a larger stack may store it.
            raise LocalFailure("the stack is too small for a row: raise sys.setrecursionlimit") from error

    def is_same(self, value: Any, row: bytes) -> bool:
        """Whether a row decodes to this value. Such a row can stay, also if the value would be refused as a new one."""

        def compare() -> None:
            # The comparison assumes that the value can be decoded, which rules out `True` in an `int`, for example.
            self._check.decode(encode_written(value))
            if difference := self._check.difference(value, self.decode(row)):
                raise Unstorable(difference)

        return failure_of(compare) is None

    def changes(self, row: bytes) -> bool:
        """Whether decoding gives a field another value than the row has. It is False if decoding fails."""
        found: list[object] = []
        failure_of(lambda: found.append(self.decode(row)))
        return bool(found) and is_changed(self.from_stored(row), found[0], self._layout)

    def changed_path(self, value: Any, row: bytes) -> str | None:
        """Return the path, such as `.tags`, at which a value has changed since it was decoded from `row`, or None."""
        paths: list[str] = []

        def compare() -> None:
            stored = self.decode(row)
            content = self.content_of(stored)
            # Report no change if decoding the same row twice gives different values.
            # A default or a `__post_init__` may cause that.
            if content == self.content_of(value) or content != self.content_of(self.decode(row)):
                return
            # The empty path is the fallback if the comparison fails, since nothing has checked the types in the value.
            paths.append("")
            if difference := self._check.difference(value, stored):
                paths.append(difference.path)

        if self.content_of(value) != row:
            failure_of(compare)
        return paths[-1] if paths else None

    def mutable_objects(self, value: Any) -> Iterator[object]:
        """Iterate over the mutable objects in a value, including itself. The value must have passed `encode`."""
        if self.is_flat:
            return iter((value,) if type(value) in self.mutable else ())
        return self._walk(value)

    def _walk(self, value: Any) -> Iterator[object]:
        stack = [value]
        while stack:
            each = stack.pop()
            if (kind := type(each)) in (str, int, float):
                continue
            if kind in self._mutable_within or isinstance(each, list | dict | set):
                yield each
            if names := fields_of(kind):
                stack += [getattr(each, name, None) for name in names]
            elif isinstance(each, Mapping):
                stack += *each, *each.values()
            elif isinstance(each, Sequence | AbstractSet) and not isinstance(each, str | bytes | bytearray):
                stack += each

    def content_of(self, value: Any, assign: SetField = set_field) -> bytes | None:
        """Encode a value with sorted sets, to detect later changes. Returns None if it cannot be encoded."""
        # The encoding may fail, because a command may put any value into a record until it returns.
        found: list[bytes] = []
        failure_of(
            lambda: found.append(encode_written(in_order(value, assign=assign) if self._has_sets else value))
        )
        return found[0] if found else None

    def with_sorted_sets(self, row: bytes) -> bytes:
        """Return the row with its sets sorted, so that its bytes do not depend on the hash seed."""
        return self._to_stored(encode(in_order(self.decode(row))))


def _defaults(layout: Layout) -> list[object]:
    """Return the field defaults in a type that can be changed in place, or may contain something that can.

    Those of a pydantic model are left out, because pydantic copies them.
    """
    changing = {each.kind for each in layout.within() if each.may_change}
    records = (each.info for each in layout.within() if each.info and not isinstance(each.info, ModelType))
    return [field.default for info in records for field in info.fields if type(field.default) in changing]
