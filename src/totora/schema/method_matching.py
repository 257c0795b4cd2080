"""Whether one release understands the commands of SQLite methods of another (docs/design/schemas.md#sqlite-methods).

This accepts more than `matching`, for two reasons. Up to release 0.15.0, arguments were read by their position and
results were sent as they are, and what has worked that way must keep working. And no row is saved from a result, as it
may be with transactional classes, so a default in a result does less harm than a refusal.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import cycle
from typing import Final

from .fitting import has_type
from .interface import CallMatch
from .matching import InForce, Matching, Mismatch, Purpose
from .schema import Compound, Field, Kind, Record, Schema

_FORMS: Final = {"list": "array", "set": "array", "tuple": "array", "dict": "map"} | dict.fromkeys(
    ("str", "UUID", "Decimal", "date", "time", "datetime", "timedelta"), "text"
)
"""What MessagePack stores for the types that can read each other's values."""


class MethodMatching(Matching):
    """Compares the arguments or the result of a command in two releases."""

    def readable(self, result: bytes) -> bytes:
        """Convert a result only if the reader needs that. It ignores the fields that it lacks by itself."""
        needs_conversion = self.conflicts or self.moves or self._is_unwanted
        if needs_conversion or (self.risks and not has_type(self.reader, self.reader.kind, result)):
            return self(result)
        return result

    def _sources(self, own: Record, other: Record) -> list[Field | None]:
        """Also take a parameter, or an item of a named tuple, for renamed if it has another name at the same place."""
        found = super()._sources(own, other)
        # A mark states that a field is new or gone, so it was not renamed.
        removed = dict((*own.removed, *other.removed))
        for position, (written, read) in enumerate(zip(own.fields, other.fields, strict=False)):
            is_marked = written.since != read.since or written.name in removed or read.name in removed
            if own.in_order and found[position] is None and written not in found and not is_marked:
                found[position] = written
        return found

    def _reads(self, writer: Kind, reader: Kind, name: str) -> bool:
        """Also accept results that are encoded alike, such as `str` and `UUID`, or a `dict` and a dataclass."""
        if super()._reads(writer, reader, name):
            return True
        if self._purpose is not Purpose.RESULT:
            return False
        # SQLite returns 1 for true, so callers accept either as a whole result, though not within one.
        if {self._source.kind, self._target.kind} == {"int", "bool"}:
            return True
        (form, written), (other_form, read) = _encoding(self._source, writer), _encoding(self._target, reader)
        # One side must be the plain type. Two records, or two types that parse a text, would read other values.
        is_one_plain = "str" in (writer, reader) or isinstance(writer, int) != isinstance(reader, int)
        if form is None or form != other_form or not is_one_plain:
            return False
        self.risks.append(
            f"{name} is {self._source.format(writer)} in one release, and {self._target.format(reader)} in the other"
        )
        for _, own, other in zip(range(max(len(written), len(read))), cycle(written), cycle(read)):
            self._compare(own, other, f"an item of {name}")
        return True


def _encoding(schema: Schema, kind: Kind) -> tuple[str | None, tuple[Kind, ...]]:
    """Return whether a type is encoded as a "text", an "array" or a "map", and the types of the values within it."""
    if isinstance(kind, int):
        record = schema.records[kind]
        form = None if record.tag is not None else "array" if record.in_order else "map"
        return form, tuple(field.kind for field in record.fields)
    kind = kind if isinstance(kind, Compound) else Compound(kind)
    return _FORMS.get(kind.kind), kind.of[1:] if kind.kind == "dict" else kind.of


class MethodMatch(CallMatch):
    """Compares a command in the releases of a caller and a node, which must supply every field of the caller's result."""

    matching = MethodMatching


class DefaultingMatch(MethodMatch):
    """Compares a command too, but lets the fields of its result that only the caller has take their defaults."""

    def _match_result(self, written: Schema, read: Schema, in_force: InForce) -> None:
        self.result = result = self.matching(written, read, Purpose.RESULT, in_force)
        for problem in result.conflicts:
            raise Mismatch(problem)


def changed_results(former: Mapping[str, Schema], now: Mapping[str, Schema]) -> Iterator[str]:
    """Yield a warning for each method whose result has changed by more than an addition.

    A caller of the new release that needs an added field gets a leader of that release. But nothing helps a caller of
    the former release once all nodes have the new one.
    """
    for name in sorted(former.keys() & now.keys()):
        to_former = MethodMatching(now[name], former[name], Purpose.RESULT)
        to_new = MethodMatching(former[name], now[name], Purpose.RESULT)
        if problems := [*to_former.conflicts, *to_former.missing, *to_former.risks, *to_new.risks]:
            yield (
                f"the result of {name} has changed: {problems[0]}. Its calls may be refused while callers and nodes "
                "have different releases; to avoid that, keep the result as it was, and add a field or another method"
            )
