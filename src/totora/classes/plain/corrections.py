"""Corrections: what a snapshot records next to the values, because decoding alone would not restore it.

Decoding follows the annotations. It makes two objects of one that is reachable twice, 1.0 of the 1 in a
`float`, and a list of the tuple in an `Any`. `scan` finds these values, and `correct` puts them right.
"""

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import partial
from typing import Any, Final
from uuid import UUID

import msgspec

from ...errors import ConfigurationError
from ...schema.type_info import set_field
from ...state.machine.buckets import Buckets
from ..declaring.replicated import Replicated
from ..declaring.tables.attribute import RowAttribute
from ..snapshots.findings import Path
from ..snapshots.headers import header_part
from ..values.attributes import state_of
from ..values.builder import Members
from ..values.layout import Access, Branch, Layout, Variant

PREFIX: Final = "#"
"""The prefix of the snapshot headers with corrections, which record what decoding alone would not restore.

A header is an attribute name with an empty value, so releases without corrections ignore it.
"""

PART_CORRECTIONS_MAX: Final = 1_024


class Shared(msgspec.Struct, tag=0, array_like=True, gc=False):
    """A note in a snapshot that the values at two paths are one object, so that a restore shares them again."""

    path: Path
    first: Path


class Converted(msgspec.Struct, tag=1, array_like=True, gc=False):
    """A note in a snapshot that a value has another class than decoding gives, so that a restore converts it.

    data: the value if it is a scalar, and the name of the factory of a defaultdict.
    """

    path: Path
    kind: str
    data: Any = None


class Link(msgspec.Struct, tag=2, array_like=True, gc=False):
    """The value at a path is a placeholder for another object in the same attribute (`cycles`)."""

    path: Path
    target: Path


Correction = Shared | Converted | Link
type _Unfilled = Mapping[int, tuple[set[Any], Members]]


def _by_name(*kinds: type) -> dict[str, type]:
    return {kind.__name__: kind for kind in kinds}


_SCALARS: Final = _by_name(int, str, bytes, bytearray, Decimal, UUID, date, time, timedelta)
_COLLECTIONS: Final = _by_name(list, tuple, set, frozenset, Counter, OrderedDict)
FACTORIES: Final = _by_name(int, float, bool, str, bytes, list, tuple, set, dict, Counter, Decimal)
_DECODED_AS: Final[dict[type, tuple[type, ...]]] = {
    list: (tuple,),
    tuple: (list,),
    set: (frozenset, list),
    frozenset: (set, list),
    Members: (set,),
    Counter: (dict,),
    OrderedDict: (dict,),
    defaultdict: (dict,),
}
_DECODE: Final = msgspec.json.Decoder(list[Correction]).decode


def variant_for(layout: Layout, kind: type) -> Variant | None:
    """Return the member of an annotation that decodes values of this class, perhaps as another kind of collection."""
    return next((layout[each] for each in (kind, *_DECODED_AS.get(kind, ())) if each in layout), None)


def has_fixed_offset(value: datetime | time) -> bool:
    """Whether a time has no zone, or one that is only an offset."""
    is_of_pydantic = type(value.tzinfo).__module__.startswith("pydantic_core.")
    return isinstance(value.tzinfo, timezone | None) or is_of_pydantic


def conversion(path: Path, value: Any, layout: Layout) -> Converted | None:
    """Build the note from which a restore gives a decoded value its original class, or return None if it cannot."""
    kind = type(value)
    name = kind.__name__
    if _SCALARS.get(name) is kind:
        return Converted(path, name, msgspec.to_builtins(value))
    if kind is datetime:
        return Converted(path, name, value.isoformat()) if has_fixed_offset(value) else None
    if variant_for(layout, kind) is None:
        return Converted(path, "Enum") if any(each.values_of is kind for each in layout.values()) else None
    if kind is defaultdict:
        factory = value.default_factory
        return Converted(path, name, factory.__name__) if factory in FACTORIES.values() else None
    if kind is OrderedDict and list(value) != list(dict.keys(value)):
        return None  # The encoding need not show the effect of `move_to_end`.
    return Converted(path, name)


def _convert(correction: Converted, decoded: Any, layout: Layout) -> Any:
    kind, data = correction.kind, correction.data
    if type(decoded) is Buckets:
        return decoded
    if kind in _SCALARS:
        return msgspec.convert(data, _SCALARS[kind])
    if kind == "Enum":
        return next((each.values_of(decoded) for each in layout.values() if each.values_of), decoded)
    if kind == "datetime":
        return datetime.fromisoformat(data)
    return defaultdict(FACTORIES[data], decoded) if kind == "defaultdict" else _COLLECTIONS[kind](decoded)


def encode_corrections(corrections: Sequence[Correction]) -> Iterator[bytes]:
    """Encode corrections, which record what decoding alone would not restore, as parts of a snapshot."""
    for start in range(0, len(corrections), PART_CORRECTIONS_MAX):
        text = msgspec.json.encode(corrections[start : start + PART_CORRECTIONS_MAX]).decode()
        yield header_part(corrections[start].path[0], PREFIX, text)


def decode_corrections(stored: str) -> list[Correction]:
    """Decode the corrections that `encode_corrections` has stored in the attribute name of a snapshot part."""
    return _DECODE(stored.removeprefix(PREFIX))


def correct(
    objects: Mapping[str, Replicated],
    corrections: Sequence[Correction],
    first_parts: Mapping[Path, Any],
    unfilled: _Unfilled,
) -> None:
    """Restore what decoding has lost of the objects' states: classes, shared objects and cycles.

    Paths into attributes and fields that this program lacks are skipped.

    first_parts: the decoded value of the first part of each attribute.
    unfilled: see `Builder`.

    Raises ConfigurationError if this program lacks a field that a cyclic reference needs.
    """
    editor = _Editor(objects, first_parts, unfilled)
    shared: dict[Path, list[Path]] = {}
    for correction in corrections:
        if isinstance(correction, Shared):
            shared.setdefault(correction.first, [correction.first]).append(correction.path)
        elif isinstance(correction, Converted):
            editor.edit(correction.path, partial(_convert, correction))
    links = [each for each in corrections if isinstance(each, Link)]
    for link in links:
        editor.link(link)
    for paths in shared.values():
        first = partial(_first_of_class, {})
        for path in paths:
            editor.edit(path, first)
    # Restore the cyclic references again.
    # The loop above may have replaced the target of one by an object that is shared with another attribute.
    for link in links if shared else ():
        editor.link(link)
    for empty, members in unfilled.values():
        empty.update(members)


def _first_of_class(firsts: dict[type, Any], value: Any, _: Layout) -> Any:
    """Return the first value of the same class that `firsts` has seen, which may be `value` itself.

    Decoding makes several copies of a shared object, and this turns them into one object again. Copies with different
    annotations may have different classes, and then neither can replace the other.
    """
    return firsts.setdefault(type(value), value)


class _Editor:
    """Replaces values in the states of objects."""

    def __init__(
        self, objects: Mapping[str, Replicated], first_parts: Mapping[Path, Any], unfilled: _Unfilled
    ) -> None:
        self._objects, self._first_parts, self._unfilled = objects, first_parts, unfilled
        self._positions: dict[Path, dict[str, int]] = {}
        self._keys: dict[int, tuple[object, list[Any]]] = {}
        """A cache of each dictionary with the list of its keys, by its `id`."""

    def link(self, link: Link) -> None:
        attribute = state_of(type(self._objects[link.path[0]])).stored.get(link.path[1])
        if attribute is None or self.edit(link.path, lambda *_: self._target(link, attribute.label)):
            return
        # This program lacks the field that held a cyclic reference. The snapshot has a placeholder there, which may
        # equal the default, so the comparison of the schemas has not noticed the loss.
        records = attribute.schema.records
        if not any(each.in_order or name in link.path[2:] for each in records for name, _ in each.removed):
            raise ConfigurationError(
                f"{attribute.label}: a field was removed from `{_format(link.path)}`: declare that with "
                "@evolved(removed=...)"
            )

    def _target(self, link: Link, label: str) -> Any:
        found: dict[type, Any] = {}
        if not self.edit(link.target, partial(_first_of_class, found)):
            raise ConfigurationError(
                f"{label}: a field was removed from `{_format(link.target)}`, where the snapshot has an object "
                "that is still in use: empty that field in a @migration, and remove it in a later release"
            )
        return found.popitem()[1]

    def edit(self, path: Path, change: Callable[[Any, Layout], Any]) -> bool:
        """Replace the value at a path. Returns False if this program has no such path."""
        # A TypeError means that a set cannot be rebuilt, because its members were decoded as unhashable lists.
        # That loss was already reported when the snapshot was written.
        with suppress(LookupError, TypeError):
            replica = self._objects[path[0]]
            attribute = state_of(type(replica)).stored[path[1]]
            value, layout = getattr(replica, attribute.name), attribute.layout
            steps = self._adapted(value, layout, path[:2], path[2:])
            setattr(replica, attribute.name, self._edited(value, layout, steps, change))
            return True
        return False

    def _adapted(self, value: Any, layout: Layout, root: Path, steps: Path) -> Path:
        """Adapt the steps of a value's path to an attribute that may have changed from dict to Buckets, or back."""
        if not steps:
            return steps
        if type(value) is Buckets and isinstance(steps[0], int):
            key = self._keys_of(self._first_parts[root])[steps[0]]
            return key, self._keys_of(value._bucket_of(key)).index(key), *steps[1:]
        if type(value) is dict and isinstance(steps[0], str) and layout[dict].is_collection:
            if root not in self._positions:
                self._positions[root] = {key: at for at, key in enumerate(value)}
            return self._positions[root][steps[0]] + steps[1], *steps[2:]
        return steps

    def _keys_of(self, value: dict[Any, Any]) -> list[Any]:
        if id(value) not in self._keys:
            self._keys[id(value)] = value, list(value)
        return self._keys[id(value)][1]

    def _edited(self, value: Any, layout: Layout, path: Path, change: Callable[[Any, Layout], Any]) -> Any:
        if not path:
            return change(value, layout)
        if type(value) is Buckets:
            self._edited(value._bucket_of(path[0]), layout, path[1:], change)
            return value
        if id(value) in self._unfilled:
            self._edited(self._unfilled[id(value)][1], layout, path, change)
            return value
        branch, key = self._step(value, layout, path[0])
        is_attribute = branch.access is Access.ATTRIBUTE and not isinstance(value, tuple)
        old = getattr(value, key) if is_attribute else value[key]
        new = self._edited(old, branch.layout, path[1:], change)
        return value if new is old else replaced(value, key, new)

    def _step(self, value: Any, layout: Layout, step: Any) -> tuple[Branch, Any]:
        """Resolve one step of a path in `value` to its `Branch`, and its key, index or attribute name.

        Raises LookupError if the value has no such field or item.
        """
        variant = variant_for(layout, type(value))
        for branch in () if variant is None else variant.branches:
            if branch.access is Access.VALUES:
                return branch, self._keys_of(value)[step]
            if branch.access is Access.ITEMS or type(value) is Members or branch.stored == step:
                return branch, step if isinstance(value, list | tuple) else branch.name
        raise LookupError(step)


def _format(path: Path) -> str:
    return ".".join(map(str, path[1:]))


def replaced(value: Any, key: Any, new: Any) -> Any:
    """Replace an item or a field. Returns the value, or a copy if it is a tuple."""
    if isinstance(value, tuple):
        return tuple.__new__(type(value), (*value[:key], new, *value[key + 1 :]))
    if isinstance(value, dict | list):
        value[key] = new
    else:
        set_field(value, key, new)
    return value


def applies(objects: Mapping[str, Replicated], correction: Correction) -> bool:
    """Whether a restore must apply this correction, a snapshot's note about something that decoding alone loses.

    The result is False if the program now stores the attribute as encoded rows, which cannot be corrected. Raises
    ConfigurationError if those rows would thereby lose a shared object or the class of a value.
    """
    for path in (correction.path, correction.first) if isinstance(correction, Shared) else (correction.path,):
        attribute = state_of(type(objects[path[0]])).stored.get(path[1]) if path[0] in objects else None
        if not isinstance(attribute, RowAttribute):
            continue
        if not isinstance(correction, Converted):
            raise attribute.not_convertible("an object that is also in another place of the state")
        is_mapping_of_table = len(path) == 2 and attribute.keys is not None
        if not is_mapping_of_table and not _is_equal_without(correction):
            raise attribute.not_convertible(
                f"a value of type {correction.kind} that its annotation does not name"
            )
        return False
    return True


def _is_equal_without(correction: Converted) -> bool:
    """Whether the decoded value equals the original and behaves like it, as 1.0 does in place of 1."""
    return correction.kind == "Enum" or (
        correction.kind == "int" and float(correction.data) == correction.data
    )
