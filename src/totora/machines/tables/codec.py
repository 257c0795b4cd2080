"""`RowCodec`: encodes the rows of one attribute, and refuses a value that it could not read back."""

from __future__ import annotations

import reprlib
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any, Final

from ...errors import LocalFailure
from ...schema.decoding import decoder_of
from ...schema.depth import DEPTH_MAX, is_too_deep
from ...schema.models import encode
from ...schema.schema_reader import schema_of
from ...schema.translation import FromStored, ToStored
from ...schema.type_info import fields_of
from ..encoding.layout import layout_of
from ..encoding.values import in_order
from .comparison import Comparison, Difference

PATH_STEPS_MAX: Final = 4
"""An error names this many fields and items on the way to a value that has no encoding."""

_TOO_DEEP: Final = (
    f"it has more than {DEPTH_MAX} levels, or contains itself: refer to other records by their keys"
)


class Unstorable(Exception):
    """A value would not be read back as it is."""

    def __init__(self, difference: Difference) -> None:
        self.difference: Final = difference


class RowCodec:
    """The encoding of values of one type. It is the one that a snapshot of a plain class has for them.

    Whether a value is refused depends only on that value. In particular, `encode` never compares it with the bytes that it was
    decoded from: these differ between replicas, for example in the order of sets, and so would the outcome of the command.

    decode: raises anything if `__post_init__` of the user does.
    mutable: the classes of values that can be changed in place.
    may_change: whether a value, or anything inside it, can be.
    may_be_deep: whether the type allows any depth.
    """

    def __init__(self, hint: Any) -> None:
        self._layout: Final = layout_of(hint)
        self._difference: Final = Comparison(self._layout).of_row
        schema = schema_of(hint, allows_custom=True)
        self._to_stored: Final = ToStored(schema)
        self._decode: Final = decoder_of(hint)
        from_stored, decode = FromStored(schema), self._decode
        self.decode: Final[Callable[[bytes], Any]] = (
            (lambda row: decode(from_stored(row))) if from_stored.is_needed else decode
        )
        self.mutable: Final = frozenset(each.kind for each in self._layout.values() if each.is_mutable)
        self.may_change: Final = any(each.may_change for each in self._layout.values())
        self._mutable_within: Final = {each.kind for each in self._layout.within() if each.is_mutable}
        self._has_sets: Final = any(each.kind in (set, frozenset) for each in self._layout.within())
        self.may_be_deep: Final = self._layout.is_recursive

    def encode(self, value: Any) -> bytes:
        """The row for a value. Raises Unstorable."""
        try:
            row = encode(value)
        except MemoryError:
            raise
        except Exception as error:
            raise Unstorable(_without_encoding(value)) from error
        if len(row) > DEPTH_MAX and is_too_deep(row):
            raise Unstorable(_without_encoding(value))
        try:
            difference = self._difference(value, self._decode(row))
            if difference is None:
                return self._to_stored(row) if self._to_stored.is_needed else row
        except MemoryError:
            raise
        except RecursionError as error:  # The depth is allowed, so other replicas may have enough room.
            raise LocalFailure("the stack is too small for a row: raise sys.setrecursionlimit") from error
        except Exception as error:  # `__post_init__` may raise anything.
            raise Unstorable(Difference("", f"{type(error).__name__}: {error}")) from error
        raise Unstorable(difference)

    def mutable_objects(self, value: Any) -> Iterator[object]:
        """The value and those inside it, if they can be changed in place. It must have an encoding."""
        stack = [value]
        while stack:
            each = stack.pop()
            if type(each) in self._mutable_within or isinstance(each, list | dict | set):
                yield each
            stack += (inner for _, inner in _inner_values(each))

    def content_of(self, value: Any) -> bytes | None:
        """Bytes that differ after a change of the value, but not for another order of a set. None: it has no encoding."""
        try:
            return encode(in_order(value) if self._has_sets else value)
        except MemoryError:
            raise
        except Exception:  # A command may hold any value until it returns.
            return None

    def with_sorted_sets(self, row: bytes) -> bytes:
        """An equal row that does not depend on the hash seed."""
        return self._to_stored(encode(in_order(self.decode(row))))


def _without_encoding(value: Any) -> Difference:
    """The place in a value that cannot be encoded or is too deep, and the reason."""
    path, why = "", _problem(value, 0) or _TOO_DEEP
    for level in range(1, PATH_STEPS_MAX + 1):
        for step, inner in _inner_values(value):
            if problem := _problem(inner, level):
                path, why, value = path + step, problem, inner
                break
        else:
            break
    return Difference(path, why)


def _problem(value: Any, level: int) -> str | None:
    try:
        return _TOO_DEEP if is_too_deep(encode(value), DEPTH_MAX - level) else None
    except RecursionError:
        return _TOO_DEEP
    except MemoryError:
        raise
    except Exception as error:
        return f"{type(error).__name__}: {error}"


def _inner_values(value: Any) -> Iterator[tuple[str, Any]]:
    if names := fields_of(type(value)):
        return ((f".{name}", getattr(value, name, None)) for name in names)
    items = (
        value.items()
        if isinstance(value, dict)
        else zip(count(), value)
        if isinstance(value, list | tuple)
        else ()
    )
    return ((f"[{reprlib.repr(key)}]", inner) for key, inner in items)
