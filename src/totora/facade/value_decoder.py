"""`ValueDecoder`: decodes the results of commands and queries."""

from collections.abc import Callable, Sequence
from typing import Any, get_args, get_origin

import msgspec

from ..raft.wire.results import listed
from ..schema.decoding import reader_of
from ..schema.lost_parts import refusing_extra_items
from ..schema.translation import FromStored
from ..state.methods.results import result_schema


class ValueDecoder:
    """Decodes the results of commands and queries, and caches a decoder for each type."""

    def __init__(self) -> None:
        self._decoders: dict[Any, Callable[[bytes | msgspec.Raw], Any]] = {}

    def decode_all(self, values: Sequence[msgspec.Raw], kind: Any) -> list[Any]:
        """Decode values of one type together. Raises ValueError if one has another type."""
        decoded: list[Any] = self.decode(listed(values), list[kind])
        return decoded

    def decode(self, value: bytes | msgspec.Raw, kind: Any) -> Any:
        """Decode a value as the type `kind`. Raises ValueError if it has another type."""
        decoder = self._decoders.get(kind)
        if decoder is None:
            decoder = self._decoders[kind] = self._make(kind)
        return decoder(value)

    def _make(self, kind: Any) -> Callable[[bytes | msgspec.Raw], Any]:
        # A generic class can supply its own decoder for item types that `reader_of` does not handle inside it.
        # `Page` does so for pydantic models.
        own_reader = getattr(get_origin(kind), "__totora_reader__", None)
        try:
            decode = (own_reader and own_reader(*get_args(kind))) or reader_of(kind)
        except TypeError, NotImplementedError:  # msgspec does not support the type, so decode plain data.
            return msgspec.msgpack.Decoder().decode
        return self._adapted(kind, refusing_extra_items(kind, decode))

    def _adapted(self, kind: Any, decode: Callable[[Any], Any]) -> Callable[[Any], Any]:
        """Return the decoding function to use for `kind`. A subclass wraps `decode` to convert the values first."""
        return decode


class StoredDecoder(ValueDecoder):
    """Decodes results whose fields still have the names from before any renaming (`schema.translation`)."""

    def _adapted(self, kind: Any, decode: Callable[[Any], Any]) -> Callable[[Any], Any]:
        if (translate := FromStored(result_schema(kind))).is_needed:
            return lambda value: decode(translate(bytes(value)))
        return decode
