"""`MessageCodec`: encodes the jobs, events and calls of timers that a transactional command creates."""

from collections.abc import Iterable
from typing import Any, Final

import msgspec

from ....errors import InvalidRequest
from ....raft.wire.entries import EntryCodec
from ....schema.decoding import decoder_of
from ....schema.depth import DEPTH_MAX
from ....schema.exact import exact_test
from ....schema.schema import Compound, Record, Schema
from ....schema.translation import Rewriter, ToCompared
from ..unset_fields import incomplete_records, may_be_incomplete, set_all_fields
from .check import Check, Unstorable, encode_written
from .comparison import Comparison


class MessageCodec:
    """Encodes the jobs, events or timer calls of one type, after the same check as for a row.

    Equal values get equal bytes, because each replica may encode a value itself, and replicas compare the bytes.

    codec: decodes the values later.
    version: the program version in force. With 0, later additions are stored too, like those of a job that a client
        puts.
    """

    def __init__(self, codec: EntryCodec[Any], version: int = 0, depth_max: int = DEPTH_MAX) -> None:
        hint = codec.entry_type
        self._codec: Final = codec
        self._may_be_incomplete: Final = may_be_incomplete(hint)
        self._is_exact: Final = exact_test(hint)
        decode, difference = decoder_of(hint), Comparison(hint).difference
        self._check = Check(decode, difference, self._finish, encode_written, depth_max, self._is_final)
        to_stored = ToCompared(codec.schema, version or 1, is_strict=version > 0)
        steps: list[Rewriter] = [_SortedSets(codec.schema, is_stored=False)]
        if to_stored.is_needed:
            steps += to_stored, _SortedSets(codec.schema, is_stored=True)
        self._steps: Final = [step for step in steps if step.is_needed]

    def encode(self, value: Any, name: str, whole: str = "") -> bytes:
        """Check and encode a value.

        name: the method that has received the value, for messages.
        whole: what messages call the value. It is empty for a call, whose fields are arguments.

        Raises InvalidRequest if it would not be read back as it is, or VersionTooNew if it uses an addition that is not
        in force.
        """
        codec = self._codec
        try:
            if not codec.types.is_plain:
                return self._stored_form(self._check.stored(value))
            if type(value) is not codec.entry_type or not value.isascii():
                value = self._check.decode(self._check.stored(value))
            return codec.encode(value)
        except Unstorable as refused:
            (path, why), cause = refused.difference, refused.__cause__
            is_argument = not whole and isinstance(cause, msgspec.ValidationError)
            text = codec.types.explain(name, str(cause)) if is_argument else None
            place = (whole + path).lstrip(".") or "an argument"
            raise InvalidRequest(text or f"{name}: {place} cannot be stored: {why}") from cause

    def _is_final(self, value: Any) -> bool:
        """Whether a value can be stored without decoding a copy of it first.

        It must have exactly its annotated classes, and no unset field, because `_finish` may set fields only in a copy.
        """
        return self._is_exact(value) > 0 and not (self._may_be_incomplete and incomplete_records(value))

    def _finish(self, _: bytes, read: Any) -> bytes:
        """Encode the decoded copy of a value with all its fields set, so that equal values get equal bytes.

        That copy has 1.0 for both 1 and 1.0. And a field may be unset on one replica, but have its default on another.
        """
        if self._may_be_incomplete:
            set_all_fields(read)
        return encode_written(read)

    def _stored_form(self, encoded: bytes) -> bytes:
        """Convert an encoded value into its stored form, with sorted sets.

        If fields are translated, sets are sorted both before and after: their order decides whether a field has its
        default, and depends on the fields that remain.
        """
        for step in self._steps:
            encoded = step(encoded)
        return encoded


class _SortedSets(Rewriter):
    """Sorts the members of all sets by their bytes, also within keys and other sets. It changes nothing else.

    is_stored: renamed fields have their first names.
    """

    def __init__(self, schema: Schema, *, is_stored: bool) -> None:
        super().__init__(schema)
        self._is_stored: Final = is_stored

    def _selects(self, kind: Record | Compound | str) -> bool:
        return isinstance(kind, Compound) and kind.kind == "set"

    def _arranged(self, kind: Compound, items: Iterable[bytes]) -> Iterable[bytes]:
        return sorted(items) if self._selects(kind) else items

    def _check(self, kind: Compound | str, value: object) -> None:
        """Accept every scalar. This rewriter changes only sets, which are always encoded as arrays."""

    def _edit(self, record: Record, values: dict[str, bytes]) -> dict[str, bytes]:
        for field in record.fields:
            if (
                key := field.name if record.in_order or self._is_stored else field.key or field.name
            ) in values:
                values[key] = self.rewrite(field.kind, values[key])
        return values
