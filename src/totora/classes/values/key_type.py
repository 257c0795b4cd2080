"""`KeyType`: checks the keys of a table, and turns prefixes into ranges."""

import reprlib
import sys
from collections.abc import Callable
from types import GenericAlias
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import inspect as mi

from ...errors import ConfigurationError
from ...schema.type_info import format_type, type_info

_CLASSES: Final[dict[type, type]] = {mi.StrType: str, mi.IntType: int, mi.UUIDType: UUID}
_ENCODE: Final = msgspec.msgpack.Encoder().encode
_LAST_CHARACTER: Final = chr(sys.maxunicode)


class _Greatest:
    """A sentinel that compares greater than any item of a key, for the upper bound of a prefix."""

    def __lt__(self, other: object) -> bool:
        return False

    def __gt__(self, other: object) -> bool:
        return other is not self


_GREATEST: Final = _Greatest()


class KeyType:
    """The type of the keys of one table. Raises ConfigurationError if a table cannot have it.

    Every key is checked, also for a read. Python cannot compare values of different types, and with which keys it tries depends
    on the history of a replica. So without the check, a command could fail on one replica and succeed on another.

    label: the name of the table, for messages.
    hint: the annotation without its constraints.
    plain: the class whose keys need no check for a read, or None if all keys need one.
    is_checked_enough: whether the result of `checked` can be stored without a call of `new`.
    """

    def __init__(self, label: str, hint: Any) -> None:
        self._label, self._name = label, format_type(hint)
        try:
            self.hint = _without_limits(type_info(hint))
        except TypeError:
            raise ConfigurationError(
                f"the keys of {label} are of type {self._name}: use str, int, UUID, or a tuple of them such as tuple[str, int]"
            ) from None
        self.plain: Final[type | None] = self.hint if self.hint in _CLASSES.values() else None
        self._unconstrained: Final = hint if hint is self.plain else None
        self.is_checked_enough: Final = self.plain is None and hint == self.hint
        self.decode_list: Final = msgspec.msgpack.Decoder(GenericAlias(list, (self.hint,))).decode
        self._decode_new: Final = msgspec.msgpack.Decoder(hint).decode
        self.decode: Final = msgspec.msgpack.Decoder(self.hint).decode
        items = getattr(self.hint, "__args__", ())
        self._decode_prefix: Final = {
            length: msgspec.msgpack.Decoder(GenericAlias(tuple, items[:length])).decode
            for length in range(1, len(items) + 1)
        }

    def checked(self, key: Any) -> Any:
        """Return a key as the table stores it, such as `str` for a `StrEnum`. Raises TypeError for a wrong type."""
        return key if type(key) is self.plain else self._decoded(key, self.decode)

    def new(self, key: Any) -> Any:
        """Check a key that is about to be stored, and return it as the table stores it.

        Raises TypeError if it has another type, cannot be encoded, or violates a constraint of the annotation.
        """
        if type(key) is self._unconstrained and _has_encoding(key):
            return key
        return self._decoded(key, self._decode_new)

    def bound(self, key: Any) -> Any:
        """Convert the bound of a range. Raises TypeError unless it is a key, the first items of a tuple, or None."""
        if key is None or (self._decode_prefix and key == ()):
            return key
        if isinstance(key, tuple) and len(key) in self._decode_prefix:
            return self._decoded(key, self._decode_prefix[len(key)])
        return self.checked(key)

    def range_of(self, prefix: Any) -> tuple[Any, Any]:
        """Return the start and stop of the range of keys that begin with a text, or with the items of a tuple.

        Raises TypeError if the keys of this table cannot have such a prefix.
        """
        if self.plain not in (str, None) or prefix is None:
            raise TypeError(
                f"{reprlib.repr(prefix)} is no prefix of the keys of {self._label}, which are {self._name}"
            )
        start = self.bound(prefix)
        if self.plain is None:
            return start, (*start, _GREATEST)
        stem = start.rstrip(_LAST_CHARACTER)
        return start, stem[:-1] + chr(ord(stem[-1]) + 1) if stem else None

    def _decoded(self, key: Any, decode: Callable[[bytes], Any]) -> Any:
        try:
            decoded = decode(_ENCODE(key))
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            raise TypeError(f"{self._refusal(key)}: {error}") from None
        if decoded != key:
            raise TypeError(self._refusal(key))
        return decoded

    def _refusal(self, key: Any) -> str:
        # The text of a huge integer would raise an error of its own.
        shown = "this integer" if type(key) is int and key.bit_length() > 256 else reprlib.repr(key)
        return f"{shown} is not a key of {self._label}, whose keys are {self._name}"


def _has_encoding(key: str | int | UUID) -> bool:
    """Whether a key can certainly be encoded. If this quick test fails, only an attempt can tell."""
    if isinstance(key, str):
        return key.isascii()
    return not isinstance(key, int) or key.bit_length() < 64


def _without_limits(info: mi.Type) -> Any:
    """Return the annotation of a key without its constraints. Raises TypeError if keys cannot have this type."""
    if isinstance(info, mi.Metadata):
        return _without_limits(info.type)
    if isinstance(info, mi.TupleType) and info.item_types:
        return GenericAlias(tuple, tuple(map(_without_limits, info.item_types)))
    if type(info) not in _CLASSES:
        raise TypeError("this is no type for keys")
    return _CLASSES[type(info)]
