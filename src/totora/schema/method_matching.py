"""Whether one release understands the commands of SQLite methods of another (docs/design/schemas.md#sqlite-methods).

This accepts more than `matching`, for two reasons. Up to release 0.15.0, arguments were read by their position and
results were sent as they are, and what has worked that way must keep working. And no row is saved from a result, as it
may be with transactional classes, so a default in a result does less harm than a refusal.
"""

from collections.abc import Iterator, Mapping
from itertools import cycle, islice
from typing import Final

from .fitting import has_type
from .interface import CallMatch, Interface
from .matching import InForce, Matching, Mismatch, Purpose
from .schema import Compound, Field, Kind, Record, Schema, members_of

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
        # If a result has also gained or lost an item, a place proves nothing. For example, `(nights)` may have become
        # `(days, floor)` or `(floor, days)`.
        if self._purpose is Purpose.RESULT and len(own.fields) != len(other.fields):
            return found
        # A mark states that a field is new or gone, so it was not renamed.
        removed = dict((*own.removed, *other.removed))
        for position, (written, read) in enumerate(zip(own.fields, other.fields, strict=False)):
            is_marked = written.since != read.since or written.name in removed or read.name in removed
            if own.in_order and found[position] is None and written not in found and not is_marked:
                found[position] = written
        return found

    def _note_missing(self, own: Record, other: Record, read: Field) -> None:
        """Also note a conflict if the writer has another field of the same type at the same place.

        That may be a rename, whose default would be a wrong value, or a new meaning, whose value would be one.
        """
        count, position = len(self.missing), other.fields.index(read)
        super()._note_missing(own, other, read)
        if position < len(own.fields):
            written = own.fields[position]
            is_alike = self._source.format(written.kind) == self._target.format(read.kind)
            if is_alike and written.since == 1 and written not in self._sources(own, other):
                self.conflicts.extend(f"{text}, which may have been renamed" for text in self.missing[count:])

    def _compare(self, writer: Kind, reader: Kind, name: str) -> None:
        """Skip results that differ only in what their annotations have never guaranteed."""
        if not (plain := plain_types(self._source)) or plain != plain_types(self._target):
            super()._compare(writer, reader, name)

    def _reads(self, writer: Kind, reader: Kind, name: str) -> bool:
        """Also accept results that are encoded alike, such as `str` and `UUID`, or a `dict` and a dataclass."""
        if super()._reads(writer, reader, name):
            return True
        if self._purpose is not Purpose.RESULT:
            return False
        (form, written), (other_form, read) = _encoding(self._source, writer), _encoding(self._target, reader)
        # One side must be the plain type. Two records, or two types that parse a text, would read other values.
        is_one_plain = "str" in (writer, reader) or isinstance(writer, int) != isinstance(reader, int)
        if form is None or form != other_form or not is_one_plain:
            return False
        self.risks.append(
            f"{name} is {self._source.format(writer)} in one release, and {self._target.format(reader)} in the other"
        )
        for own, other in _paired_items(written, read):
            self._compare(own, other, f"an item of {name}")
        return True


def plain_types(schema: Schema) -> set[Kind]:
    """Return the types of a result that is a plain value, apart from None and with `int` for `bool`, or no types.

    Such a result is not checked, because SQLite returns 1 for true, and None for an empty sum.
    """
    kinds = {"int" if each == "bool" else each for each in members_of(schema.kind) if each != "None"}
    return kinds if kinds <= {"int", "float", "str", "bytes"} else set()


def _encoding(schema: Schema, kind: Kind) -> tuple[str | None, tuple[Kind, ...]]:
    """Return whether a type is encoded as a "text", an "array" or a "map", and the types of the values within it."""
    if isinstance(kind, int):
        record = schema.records[kind]
        form = None if record.tag is not None else "array" if record.in_order else "map"
        return form, tuple(field.kind for field in record.fields)
    kind = kind if isinstance(kind, Compound) else Compound(kind)
    return _FORMS.get(kind.kind), kind.of[1:] if kind.kind == "dict" else kind.of


def _paired_items(written: tuple[Kind, ...], read: tuple[Kind, ...]) -> Iterator[tuple[Kind, Kind]]:
    """Pair the type of each written item with the type as which it is read.

    A list or a dict has one type for all its items, while a tuple or a record has one for each field. So the shorter side
    is repeated. If one side has no types of items, there are no pairs.
    """
    count = max(len(written), len(read))
    return islice(zip(cycle(written), cycle(read)), count)


class MethodMatch(CallMatch):
    """Compares a command in the releases of a caller and a node.

    A field of the result that only the caller has may take its default. It is then listed in `result.missing`.
    """

    matching = MethodMatching

    def _match_result(self, written: Schema, read: Schema, in_force: InForce) -> None:
        self.result = result = self.matching(written, read, Purpose.RESULT, in_force)
        if result.conflicts:
            raise Mismatch(result.conflicts[0])


def serves_fully(node: Interface, caller: Interface, name: str) -> bool:
    """Whether a node's command takes all parameters of the caller's, and returns all fields of its result."""
    try:
        match = MethodMatch(name, caller, node)
    except Mismatch:
        return False
    return not (match.arguments and match.arguments.extra) and not (match.result and match.result.missing)


def changed_results(former: Mapping[str, Schema], now: Mapping[str, Schema]) -> Iterator[str]:
    """Yield a warning for each method whose result has changed by more than an addition.

    A caller of the new release that needs an added field gets a leader of that release. But nothing helps a caller of
    the former release once all nodes have the new one.
    """
    for name in sorted(former.keys() & now.keys()):
        to_former = MethodMatching(now[name], former[name], Purpose.RESULT)
        to_new = MethodMatching(former[name], now[name], Purpose.RESULT)
        problems = [*to_former.conflicts, *to_former.missing, *to_former.risks, *to_new.risks]
        if plain_types(former[name]) and former[name] != now[name]:
            problems.append(f"it was {former[name].format(former[name].kind)}")
        if problems:
            yield (
                f"the result of {name} has changed: {problems[0]}. While callers and nodes have different releases, a call "
                "may be refused, or get an unexpected value. To avoid that, keep the result as it was, and add a field or "
                "a method"
            )
