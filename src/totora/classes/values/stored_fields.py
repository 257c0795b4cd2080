"""Compares stored bytes with the value that was decoded from them. This runs no code of the user's classes."""

from collections.abc import Hashable
from contextlib import suppress
from typing import Any, cast

import msgspec

from ...schema.defaults import default_of
from ...schema.models import encode
from .builder import Builder
from .layout import Layout, Variant


def is_changed(stored: bytes, value: object, layout: Layout) -> bool:
    """Whether a decoded value differs from its stored bytes, for example because `__post_init__` has changed it.

    Fields that the bytes lack, and the order of sets, do not count.
    """
    try:
        encoded = encode(value)
    except TypeError, ValueError, OverflowError, RecursionError:
        return True
    if encoded == stored:
        return False
    reader = _Comparable()
    try:
        before = reader.value(stored, layout)
        reader.collects = False
        after = reader.value(encoded, layout)
        # Decode the stored bytes again before reporting a change. The first pass may have included a field of one
        # record, and only later have learned to ignore it, because another record lacks it.
        return bool(after != before and after != reader.value(stored, layout))
    except RecursionError:
        return False


class _Comparable(Builder):
    """Decodes values to tuples and frozen sets, so that they can be compared without code of the user.

    Fields that were found missing while `collects` was true are left out.
    """

    def __init__(self) -> None:
        super().__init__()
        self.collects = True
        self._missing: set[tuple[Variant, str]] = set()

    def value(self, data: Any, layout: Layout) -> Any:
        with suppress(ValueError, ArithmeticError):
            value = super().value(data, layout)
            # NaN does not equal itself, so it is compared by its bytes.
            if isinstance(value, Hashable) and value == value:
                return value
        return bytes(data)

    def _collection(self, items: list[msgspec.Raw], variant: Variant) -> Any:
        values = super()._collection(items, variant)
        if variant.kind is dict:
            return frozenset(values.items())
        return frozenset(values) if variant.kind is set else tuple(values) if variant.kind is list else values

    def _record(self, data: Any, stored: dict[str, msgspec.Raw], variant: Variant) -> Any:
        values: list[object] = [variant]
        for field, branch in zip(cast(Any, variant.info).fields, variant.branches, strict=True):
            if self.collects and field.encode_name not in stored:
                self._missing.add((variant, field.name))
            if (variant, field.name) not in self._missing:
                found = stored[field.encode_name] if field.encode_name in stored else default_of(field)
                values.append(self.value(found, branch.layout) if found else msgspec.UNSET)
        return tuple(values)
