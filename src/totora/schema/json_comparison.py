"""Checks that the JSON data of a decoded value means the same as the data that was given.

Spellings and the order of sets and dictionaries do not matter. A field that is not given may have any value, because
`__post_init__` may compute it. Members and keys are looked up by a canonical form, so the time is linear in their
number.
"""

from collections.abc import Hashable, Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final, NamedTuple

from msgspec import inspect as mi
from msgspec.msgpack import Ext

from .json_places import Invalid, Place, Record, within
from .json_scalars import dump

type _Fields = frozenset[tuple[Record, str]]

_NO_FIELDS: Final[_Fields] = frozenset()
_SEARCHES_MAX: Final = 32
"""Limits the work of matching the members of a set: the passes over the set, and the attempts for one member."""


class _Part(NamedTuple):
    """A field, item or key of a value, both as it was given and as it was written again after decoding.

    step: the path from the enclosing value, such as ".name" or "[0]".
    """

    step: str
    place: Place
    given: Any
    written: Any


def require_same(place: Place, given: Any, written: Any) -> None:
    """Raise ValueError or Invalid unless the given JSON data means the same as `written`, the JSON of its decoded
    value.
    """
    if given == written:
        return
    for part in _parts(place, given, written):
        try:
            require_same(part.place, part.given, part.written)
        except (ValueError, Invalid) as error:
            raise within(part.step, error) from None


def _parts(place: Place, given: Any, written: Any) -> Iterator[_Part]:
    """Yield the corresponding fields, items or keys of two JSON values, which the caller must compare.

    Raises ValueError if the values differ in anything else.
    """
    record = place.record_of(given)
    if record is not place.record_of(written):
        raise _changed(written)
    if record is not None:
        yield from _parts_of_records(record, given, written)
    elif type(given) is list and type(written) is list:
        yield from _parts_of_arrays(place, given, written)
    elif (pairs := place.pairs_of(given)) is not None:
        yield from _parts_of_maps(place, list(pairs), written)
    elif _canonical(place, given) != _canonical(place, written):
        raise _changed(written)


def _parts_of_records(record: Record, given: Any, written: Any) -> Iterator[_Part]:
    written_fields = record.by_name(written)
    for name, inner in record.by_name(given).items():
        # A key that is no field holds the record's tag or the list of its unset fields, and is not compared.
        if name not in record.places:
            continue
        if name not in written_fields:
            raise _changed(written)
        yield _Part(f".{name:.60}", record.places[name], inner, written_fields[name])


def _parts_of_arrays(place: Place, given: list[Any], written: list[Any]) -> Iterator[_Part]:
    if place.is_set:
        _Members(place.place_at(0), written).require_same(given)
        return
    if len(given) != len(written):
        raise _changed(written)
    for index, item in enumerate(given):
        yield _Part(f"[{index}]", place.place_at(index), item, written[index])


def _parts_of_maps(place: Place, given: list[Any], written: Any) -> Iterator[_Part]:
    found = place.pairs_of(written)
    if found is None:
        raise _changed(written)
    pairs = list(found)
    if len(pairs) != len(given):
        raise ValueError(f"{_changed(written)}, and no equal keys")
    positions = {_canonical(place.of_keys, key): position for position, (key, _) in enumerate(pairs)}
    matches = [positions.pop(_canonical(place.of_keys, key), None) for key, _ in given]
    # Keys without a match were changed by decoding, or have computed fields. They are paired by their order, which
    # decoding keeps.
    others = iter(sorted(set(range(len(pairs))).difference(matches)))
    for (key, value), position in zip(given, matches, strict=True):
        written_key, written_value = pairs[next(others) if position is None else position]
        step = f"[{key!r:.40}]"
        yield _Part(step, place.of_keys, key, written_key)
        yield _Part(step, place.of_values, value, written_value)


class _Members:
    """Matches the members of a set in the user's JSON with those that result from decoding and writing it again."""

    def __init__(self, place: Place, written: list[Any]) -> None:
        self._place = place
        self._written = written
        self._indexes: dict[_Fields, dict[Hashable, list[int]]] = {}

    def require_same(self, given: list[Any]) -> None:
        """Check that the members in the user's JSON equal the decoded ones, in any order and with any repetitions."""
        # Several given members may match the same list of written members. Each such list is read only once.
        groups = {id(positions): positions for positions in map(self._positions_of, given)}
        found = {position for positions in groups.values() for position in positions}
        if len(found) != len(self._written):
            raise _changed(self._written)

    def _positions_of(self, member: Any) -> list[int]:
        if positions := self._candidates(member, _NO_FIELDS):
            return positions
        # Search again without the fields that the member leaves out, because decoding may have computed other values
        # than their defaults.
        positions = self._candidates(member, frozenset(_left_out(self._place, member)))
        # The search ignored these fields in all nested records, even in those for which the user gave them.
        # So it can find false matches, and each must be compared in full.
        for position in positions[:_SEARCHES_MAX]:
            with suppress(ValueError, Invalid):
                require_same(self._place, member, self._written[position])
                return positions
        raise _too_different() if len(positions) > _SEARCHES_MAX else _changed(self._written)

    def _candidates(self, member: Any, ignored: _Fields) -> list[int]:
        if ignored not in self._indexes:
            if len(self._indexes) > _SEARCHES_MAX:
                raise _too_different()
            index = self._indexes[ignored] = {}
            for position, each in enumerate(self._written):
                index.setdefault(_canonical(self._place, each, ignored), []).append(position)
        return self._indexes[ignored].get(_canonical(self._place, member, ignored), [])


def _canonical(place: Place, data: Any, ignored: _Fields = _NO_FIELDS) -> Hashable:
    """Return a hashable form of JSON data that is equal for all spellings and orders of the same value.

    A field that is left out counts with its default. The fields in `ignored` do not count.
    """
    if (record := place.record_of(data)) is not None:
        fields = record.defaults | record.by_name(data)
        return record, frozenset(
            (name, _canonical(inner, fields[name], ignored))
            for name, inner in record.places.items()
            if name in fields and (record, name) not in ignored
        )
    if type(data) is list:
        items = (_canonical(place.place_at(index), item, ignored) for index, item in enumerate(data))
        return list, frozenset(items) if place.is_set else tuple(items)
    if (pairs := place.pairs_of(data)) is not None:
        return dict, frozenset(
            (_canonical(place.of_keys, key, ignored), _canonical(place.of_values, value, ignored))
            for key, value in pairs
        )
    return _canonical_scalar(place, data)


def _canonical_scalar(place: Place, data: Any) -> Hashable:
    value = place.read(data)
    if isinstance(value, Ext):
        return Ext, value.code, bytes(value.data)
    if type(value) is int and mi.FloatType in place.kinds and mi.IntType not in place.kinds:
        value = float(value)
    if place.parse_text is not None:
        # A value that the parser refuses belongs to another member of the union, and stays as it is.
        with suppress(ValueError):
            value = place.parse_text(value)
    is_nan = value.is_nan() if isinstance(value, Decimal) else value != value
    scalar: Hashable = ("NaN", str(value)) if is_nan else value
    return scalar


def _left_out(place: Place, data: Any) -> Iterator[tuple[Record, str]]:
    """Yield the fields that any record within the data lacks."""
    if (record := place.record_of(data)) is not None:
        fields = record.by_name(data)
        for name, inner in record.places.items():
            yield from _left_out(inner, fields[name]) if name in fields else [(record, name)]
    elif type(data) is list:
        for index, item in enumerate(data):
            yield from _left_out(place.place_at(index), item)
    else:
        for key, value in place.pairs_of(data) or ():
            yield from _left_out(place.of_keys, key)
            yield from _left_out(place.of_values, value)


def _changed(written: Any) -> ValueError:
    return ValueError(f"its type would change it to {dump(written).decode():.60}: give a value that it keeps")


def _too_different() -> ValueError:
    return ValueError("the members of this set leave out too many different fields: give all their fields")
