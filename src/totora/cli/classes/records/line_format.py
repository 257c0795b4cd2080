"""`LineFormat`: a record as one line of JSON, and back.

{"object":"Ledger","attribute":"accounts","key":"ann","value":{"cents":500},"exported":"9f3c..."}
"""

import re
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable
from contextlib import suppress
from decimal import Decimal
from difflib import get_close_matches
from functools import partial
from hashlib import blake2b
from typing import Any, Final, NamedTuple

import msgspec

from ....classes.program.records.sources import NO_KEY, DictSource, Record, SetSource, Source
from ....classes.store.changes import TTL_NS_MAX
from ....errors import RaftError
from ....offline.points import Point
from ....schema.json_scalars import parse
from ....schema.models import encode
from ....schema.type_info import has_models
from ...support.exits import Failed
from ...support.text import escape, to_json, to_portable_json
from .line_memory import COPIES, require_memory

_STAMP: Final = re.compile(r"([0-9a-f]{8})([0-9a-f]{8})([0-9a-f]{16})")
"""Matches the field `exported` of a line: hashes of the cluster's ID, of the record's place and key, and of
its value.
"""

_SHOWN_CHARS_MAX: Final = 80


class Line(NamedTuple):
    """A line of an import file that has passed the checks of its types.

    digest: the digest of its value.
    exported: the digest of the value at its export, or None if it was not exported under this key.
    is_from_here: it was exported from the cluster that imports it.
    at: the entry after which it had its value, or None unless it was exported from a past state.
    is_expired: the record has expired since.
    version: the version of the program for which its value is meant, or None if the line does not say.
    lacks: the fields whose values the release of its export has left out.
    was_stored: it has the value of its export. `digest` may still differ, if each decoding changes that value.
    """

    number: int
    source: Source
    record: Record
    digest: str
    exported: str | None
    is_from_here: bool
    at: int | None
    is_expired: bool
    version: int | None
    lacks: list[str]
    was_stored: bool


class LineFormat:
    """Converts the records of one table or other source to lines of JSON, and back.

    version: the version of the program that is in force.
    point: the point in the history that is exported, or None for the present state.
    """

    def __init__(self, source: Source, cluster_id: str, version: int, point: Point | None = None) -> None:
        self.source: Final = source
        self._version, self._point = version, point
        self.lacked_in: Callable[[bytes], list[str]] = lambda _: []
        """Returns the fields of a stored value that this release cannot read. An export of a past state sets it."""
        self._cluster = _hashed(cluster_id.encode())
        self._place = encode(source.name)
        self._is_set = isinstance(source, SetSource)
        self._has_models = has_models(source.value_hint)
        self._keys = None if source.key_hint is None else source.key_form
        self._head = {"object": source.owner} | ({"attribute": source.attribute} if source.attribute else {})
        self._fields = {*self._head, "value", "exported", "at", "version", "lacks"}
        self._fields |= {"key"} if self._keys else {"encoded"} if self._is_set else set()
        self._fields |= {"ttl_s", "expires_at"} if isinstance(source, DictSource) else set()

    def located(self, key: bytes) -> dict[str, Any]:
        """Return the fields of an exported line that identify its record, such as the object and the key."""
        if self._keys is None:
            return dict(self._head)
        return self._head | {"key": self._keys.to_json(self.source.decode_key(key))}

    def label(self, key: bytes) -> str:
        """Return the name of a record for people, such as `Ledger.accounts["ann"]`."""
        if self._keys is None:
            return escape(self.source.label)
        text = to_json(self.located(key)["key"])
        shown = text if len(text) <= _SHOWN_CHARS_MAX else f"{text[:_SHOWN_CHARS_MAX]}..."
        return f"{escape(self.source.label)}[{shown}]"

    def decoded(self, key: bytes, stored: bytes) -> Any:
        """Return the value of a record. Raises Failed if it has another type."""
        try:
            return self.source.decode(stored)
        except ValueError as error:
            raise Failed(
                f"{self.label(key)} has a value of another type: {error}; correct it, or leave the object out with --only"
            ) from error

    def write(self, record: Record) -> str:
        """Return a record as a line of JSON. Raises Failed if its value does not have the declared type."""
        key, stored, ttl_ns = record
        source, data, value = self.source, self.located(key), self.decoded(key, stored)
        data["value"] = source.form.to_json(value)
        if self._point is not None:
            data["at"], data["version"] = self._point.entry, self._version
            if lacks := self.lacked_in(stored):
                data["lacks"] = lacks
        if ttl_ns and self._point is not None and self._point.time_s:
            data["expires_at"] = min(round(self._point.time_s + ttl_ns / 1e9, 3), TTL_NS_MAX // 10**9)
        elif ttl_ns:
            data["ttl_s"] = -(-ttl_ns // 1_000_000) / 1_000
        if self._is_set and stored != self._encoded_or_none(value):
            # A set compares its members by their bytes. The line includes those, because an import that encoded the
            # value differently would add a second member.
            data["encoded"] = b64encode(stored).decode()
        data["exported"] = (
            self._cluster + _hashed(self._place + key) + source.form.digest(value, data["value"])
        )
        return to_portable_json(data)

    def _encoded_or_none(self, value: Any) -> bytes | None:
        try:
            return self.source.encode(NO_KEY, value, self._version)
        except RaftError:
            return None

    def digest(self, stored: bytes) -> str | None:
        """Return the digest of a stored value, or None if it does not have the declared type."""
        require_memory(COPIES * len(stored))
        try:
            return self.source.form.digest(self.source.decode(stored))
        except ValueError:
            return None

    def read(self, number: int, text: str, data: dict[str, Any]) -> Line:
        """Check a line of an import file, and convert it to a record.

        data: the parsed `text`. Its key and its value are removed from it.

        Raises ValueError, and the errors of `Source.encode`.
        """
        source, form = self.source, self.source.form
        if unknown := [name for name in data.keys() - self._fields if not _is_absent(name, data[name])]:
            raise ValueError(
                f"a line of {source.label} has no `{min(unknown):.60}`{_hint(min(unknown), self._fields)}"
            )
        key = (
            NO_KEY
            if self._keys is None
            else encode(_converted("key", self._keys.from_json, _taken(data, "key")))
        )
        # The parsed value is freed before the decoded one exists, because each may need many times the size of the line.
        given = _taken(data, "value")
        packed = _converted("value", form.packed, given)
        unedited_digest = self._digest_if_unedited(given, data.get("exported"))
        is_unedited = unedited_digest is not None
        del given
        value = _converted("value", form.unpacked, packed)
        stored, digest = source.encode(key, value, self._version), form.digest(value)
        written = None if is_unedited else form.to_json(value)
        # The decoded value is freed before the line is parsed again, so that both are never in memory together.
        del value
        # An unedited line of an export is always accepted, even if its type changes the value at each decoding.
        if not is_unedited:
            _converted("value", partial(form.require_same, parse(text)["value"]), written)
        del written
        if self._is_set:
            # Reuse the exported bytes of a set's member if they match the line's value, before or after decoding.
            # Both digests are needed: `digest` does not match if each decoding changes the value,
            # and `unedited_digest` does not match if the value's class has gained a field.
            digests = {digest, unedited_digest or digest}
            key = stored = self._member(data.get("encoded"), digests) or stored
        exported, is_from_here = self._stamp(data.get("exported"), key)
        was_stored = exported is not None and (is_unedited or digest == exported)
        if self._has_models and not was_stored:
            # The validated models are discarded, because a validator may change a value each time. Stored models have
            # passed their validators already.
            _converted("value", form.check_models, packed)
        at, version = _number(data, "at"), _number(data, "version")
        lacks = (
            _converted("lacks", partial(msgspec.convert, type=list[str]), data["lacks"])
            if data.get("lacks")
            else []
        )
        ttl_ns = _ns(data, "ttl_s")
        if end_ns := _ns(data, "expires_at"):
            ttl_ns = max(end_ns - time.time_ns(), 0)
        record, is_expired = (key, stored, ttl_ns), bool(end_ns and not ttl_ns)
        return Line(
            number, source, record, digest, exported, is_from_here, at, is_expired, version, lacks, was_stored
        )

    def _digest_if_unedited(self, given: Any, stamp: Any) -> str | None:
        """Return the digest of a line's value if it is still what the export wrote, and otherwise None.

        stamp: the line's field `exported`. If it is damaged, `_stamp` reports that.
        """
        if not isinstance(stamp, str) or not (found := _STAMP.fullmatch(stamp)):
            return None
        _, _, digest = found.groups()
        given_digest: str = _converted("value", self.source.form.digest_of_json, given)
        return given_digest if given_digest == digest else None

    def _member(self, text: Any, digests: set[str]) -> bytes | None:
        """Return the exported bytes of a set's member, from the line's field `encoded`.

        Returns None if the line has no such field, or if its value was edited.
        """
        if text is None:
            return None
        with suppress(TypeError, ValueError):
            stored = b64decode(text, validate=True)
            return stored if self.digest(stored) in digests else None
        raise ValueError("`encoded` is damaged: take it from the export again, or remove it")

    def _stamp(self, text: Any, key: bytes) -> tuple[str | None, bool]:
        if text is None:
            return None, False
        if not isinstance(text, str) or not (found := _STAMP.fullmatch(text)):
            raise ValueError("`exported` is damaged: take it from the export again, or remove it")
        cluster, place, digest = found.groups()
        return (digest, cluster == self._cluster) if place == _hashed(self._place + key) else (None, False)


def _is_absent(name: str, value: Any) -> bool:
    """Whether an optional field of a line is null, and so counts as absent.

    Programs for tables, such as pandas, give each line the fields of all others, with the value null.
    """
    return value is None and name in ("attribute", "key", "ttl_s", "expires_at", "encoded")


def _hashed(data: bytes) -> str:
    return blake2b(data, digest_size=4).hexdigest()


def _hint(name: str, names: Iterable[str]) -> str:
    close = get_close_matches(name[:60], sorted(names), 1)
    return f" (did you mean `{close[0]}`?)" if close else ""


def _taken(data: dict[str, Any], field: str) -> Any:
    if field not in data:
        raise ValueError(f"`{field}` is missing")
    return data.pop(field)


def _converted(field: str, convert: Callable[[Any], Any], data: Any) -> Any:
    try:
        return convert(data)
    except ValueError as error:
        raise ValueError(f"`{field}` is not valid: {error}") from error


def _number(data: dict[str, Any], field: str) -> int | None:
    if (number := data.get(field)) is None:
        return None
    if type(number) not in (int, Decimal) or not 0 < number < 2**63 or number != int(number):
        raise ValueError(f"`{field}` is damaged: take it from the export again")
    return int(number)


def _ns(data: dict[str, Any], field: str) -> int:
    if (seconds := data.get(field)) is None:
        return 0
    if type(seconds) not in (int, Decimal) or not 0 <= seconds <= TTL_NS_MAX // 10**9:
        raise ValueError(f"`{field}` is a number of seconds from 0 to {TTL_NS_MAX // 10**9:,}")
    return max(int(seconds * 10**9), 1) if seconds else 0


class Formats(dict[Source, LineFormat]):
    """The `LineFormat` for each table or other source of records in a cluster."""

    def __init__(
        self, sources: Iterable[Source], cluster_id: str, version: int, point: Point | None = None
    ) -> None:
        super().__init__((each, LineFormat(each, cluster_id, version, point)) for each in sources)
        self._named: dict[tuple[str, str | None], LineFormat] = {
            (source.owner, source.attribute): each for source, each in self.items()
        }

    def read(self, number: int, text: str) -> Line:
        """Parse and check a line of an import file. Raises Failed, with the number of the line, if it is invalid."""
        try:
            require_memory(COPIES * len(text))
            data = parse(text)
            if type(data) is not dict:
                raise ValueError("it is no JSON object")
            return self._format_of(data).read(number, text, data)
        except MemoryError:
            raise Failed(f"line {number:,}: there is not enough memory for its value") from None
        except (ValueError, RaftError) as error:
            is_indented = text.strip() in ("{", "[")
            remedy = "; the file needs one whole record on each line" if is_indented or text[0] == "[" else ""
            raise Failed(f"line {number:,}: {error}{remedy}") from error

    def _format_of(self, data: dict[str, Any]) -> LineFormat:
        owner, attribute = data.get("object"), data.get("attribute")
        if not isinstance(owner, str) or not isinstance(attribute, str | None):
            raise ValueError("`object`, and `attribute` if there is one, must be text")
        if (found := self._named.get((owner, attribute))) is None:
            label = owner if attribute is None else f"{owner}.{attribute}"
            raise ValueError(
                f"the objects have no records `{label:.80}`{_hint(label, (each.label for each in self))}"
            )
        return found
