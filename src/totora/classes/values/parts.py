"""`Parts`: splits a stored value into its nested records, to reach the fields that one release does not declare."""

from collections.abc import Collection, Iterator, Mapping
from collections.abc import Set as AbstractSet
from functools import lru_cache
from itertools import chain, cycle
from typing import Any, Final

import msgspec

from ...schema.fitting import has_default, member_for, pairs_of
from ...schema.models import UNSET_KEY
from ...schema.schema import Compound, Field, Kind, Record, Schema
from ...schema.translation import ARRAYS, MAPS, Rewriter, ToStored, array_of, keys_and_values
from ...schema.type_info import set_field, types_in
from .watched_dict import WatchedDict
from .written.check import encode_written

_ITEMS: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_FIELDS: Final = msgspec.msgpack.Decoder(dict[str, msgspec.Raw]).decode


class Part:
    """A record or a collection in a stored value.

    value: the decoded object, or None if it is not known.
    record: its stored type, or None for a collection.
    label: the name of its class in this program.
    items: its fields by name, the values of a dictionary by their encoded keys, and all else by position.
    inner: the items that are split further, each as a `Part`.
    lacked: the fields that this program or the caller does not declare.
    hidden: the names of those that this program does not declare.
    removed: the hidden ones whose removal this program declares.
    used: the values of the lacked fields, except for defaults.
    is_deleted: whether a command has deleted its key.
    is_shared: whether its object is the default of a field, so that unrelated records have it too.
    """

    def __init__(self, parts: Parts, value: Any, data: bytes) -> None:
        self.parts, self.value, self.data = parts, value, data
        self.record: Record | None = None
        self.label, self.is_deleted, self.is_shared = "", False, False
        self.items: dict[Any, bytes] = {}
        self.inner: Final[dict[Any, Part]] = {}
        self.lacked: Final[dict[str, Field]] = {}
        self.hidden: Final[set[str]] = set()
        self.removed: Final[set[str]] = set()
        self.used: Final[dict[str, bytes]] = {}

    def __iter__(self) -> Iterator[Part]:
        """Iterate over this record or collection, and all that are nested in it."""
        found: list[Part] = [self]
        for each in found:
            found += each.inner.values()
        return iter(found)

    @property
    def is_sequence(self) -> bool:
        return self.record is None and self.data[0] in ARRAYS and not isinstance(self.value, AbstractSet)

    def known(self) -> object:
        """Return the content of this record or collection without the fields that a release lacks, for comparisons."""
        if self.record is None and not self.items:
            return self.data
        items = {
            slot: data for slot, data in self.items.items() if slot not in self.lacked and slot != UNSET_KEY
        }
        for field in self.record.fields if self.record else ():
            # A field with its default is left out, because equal records may either store or omit it.
            if field.name in items and field.name not in self.inner and has_default(field, items[field.name]):
                del items[field.name]
        return self.label, {
            slot: self.inner[slot].known() if slot in self.inner else items[slot] for slot in items
        }

    def name_of(self, field: str) -> str:
        return f"{self.label}.{self.lacked[field].attribute}"

    def delete(self) -> None:
        self.is_deleted = True

    def with_items(self, changed: dict[Any, bytes]) -> bytes:
        """Encode this record or collection with the items in `changed`, which replace its own or are added to them."""
        items, record, first = self.items | changed, self.record, self.data[0]
        if items == self.items:
            return self.data
        if record is None:
            return b"".join((self.data[: MAPS.get(first) or ARRAYS[first]], *items.values()))
        if record.in_order:
            end = max(at for at, each in enumerate(record.fields, 1) if each.name in items)
            values = [items.get(each.name) or self.parts.default(each) for each in record.fields[:end]]
            return array_of(values if record.tag is None else [items[""], *values])
        if UNSET_KEY in items:
            unset = msgspec.msgpack.decode(items[UNSET_KEY])
            items[UNSET_KEY] = encode_written([name for name in unset if name not in self.used])
        return encode_written({name: msgspec.Raw(each) for name, each in items.items()})


class Parts(Rewriter):
    """Splits stored values of one type into `Part`s, down to the records of which a release lacks a field.

    own: the type in this program.
    stored: the type of the bytes, which may have further fields.
    lacked: the fields that a caller lacks, as pairs of class and field name (`Matching.lacked`). For those that this
        program lacks, the field name is empty: they follow from the types, and another class of the same name may have
        such a field.
    """

    def __init__(self, own: Schema, stored: Schema, lacked: Collection[tuple[str, str]]) -> None:
        self.stored, self._lacked, self._labels = stored, lacked, {label for label, _ in lacked}
        self._to_stored: Final = ToStored(own).rewrite
        super().__init__(own)

    def _selects(self, kind: Record | Compound | str) -> bool:
        return isinstance(kind, Record) and kind.label in self._labels

    def default(self, field: Field) -> bytes:
        return ToStored(self.stored).rewrite(field.kind, field.default or b"")

    def of(self, data: bytes, value: Any = None, *, watches: bool = False) -> Part:
        """Split an encoded value into its nested records and collections.

        value: the decoded value, if it is known.
        watches: replace the dictionaries in the value by ones that note deleted keys.
        """
        return self._part(self._schema.kind, self.stored.kind, data, value, watches)

    def of_call(self, name: str, arguments: tuple[Any, ...]) -> Part:
        """Split the arguments of a call into parts. This object must have been made for the type of that command."""
        data = self._to_stored(self._schema.kind, encode_written((name, *arguments)))
        call = member_for(self._schema, self._schema.kind, data)
        assert isinstance(call, Record), "a call is stored like a record"
        names = (field.attribute for field in call.fields)
        return self.of(data, dict(zip(names, arguments, strict=False)))

    def _part(self, own: Kind, stored: Kind, data: bytes, value: Any, watches: bool) -> Part:
        part = Part(self, value, data)
        if data[0] not in ARRAYS and data[0] not in MAPS:
            return part
        kind, wide = member_for(self._schema, own, data), member_for(self.stored, stored, data)
        if isinstance(kind, Record):
            items = self._fields(part, kind, wide if isinstance(wide, Record) else Record())
        elif isinstance(kind, Compound):
            items = self._items(part, kind, wide.of if isinstance(wide, Compound) else ())
        else:
            return part
        for slot, key, item, *kinds in items:
            if self._is_affected(kinds[0]):
                inner = part.inner[slot] = self._part(kinds[0], kinds[1], part.items[slot], item, watches)
                if part.record is not None and item is _defaults_of(value.__class__).get(key):
                    for each in inner:
                        each.is_shared = True
                if inner.value is not item:
                    _replace(value, key, inner)
        if watches and type(value) is dict and part.record is None and any(each.used for each in part):
            slots = zip(value, list(part.items)[1::2], strict=False)
            part.value = WatchedDict(value)
            part.value.on_delete = {key: part.inner[slot].delete for key, slot in slots if slot in part.inner}
        return part

    def _fields(self, part: Part, own: Record, stored: Record) -> Iterator[tuple[Any, Any, Any, Kind, Kind]]:
        """Fill in the part for a record.

        Yields each field's name in the part and in the object, its value, and its types in this program and in the
        bytes.
        """
        hidden = [field for field, known in pairs_of(stored, own) if known is None]
        part.record, part.label = stored if hidden else own, own.label
        names = [""] * (own.tag is not None) + [each.name for each in part.record.fields]
        items = zip(names, _ITEMS(part.data), strict=False) if own.in_order else _FIELDS(part.data).items()
        part.items, value = {name: bytes(each) for name, each in items}, part.value
        part.hidden.update(each.name for each in hidden)
        part.removed.update(part.hidden & dict(own.removed).keys())
        for field in (*hidden, *(each for each in own.fields if (own.label, each.name) in self._lacked)):
            part.lacked[field.name] = field
            if field.name in part.items and not has_default(field, part.items[field.name]):
                part.used[field.name] = part.items[field.name]
        for field, wide in pairs_of(own, stored):
            name = (wide if wide and hidden else field).name
            if own.omits_defaults and field.default and self._is_affected(field.kind):
                part.items.setdefault(name, self._to_stored(field.kind, field.default))
            if name in part.items:
                key = field.attribute
                item = value.get(key) if isinstance(value, dict) else getattr(value, key, None)
                yield name, key, item, field.kind, wide.kind if wide else "any"

    def _items(
        self, part: Part, own: Compound, stored: tuple[Kind, ...]
    ) -> Iterator[tuple[Any, Any, Any, Kind, Kind]]:
        """Fill in the part for a collection.

        Yields each item's key in the part and in the object, its value, and its types in this program and in the bytes.
        """
        value, is_map = part.value, part.data[0] in MAPS
        items = list(map(bytes, keys_and_values(part.data) if is_map else _ITEMS(part.data)))
        if isinstance(value, AbstractSet) and own.of:  # The order of a set is not that of its stored bytes.
            items = [self._to_stored(own.of[0], encode_written(each)) for each in value]
        values = list(chain.from_iterable(value.items()) if isinstance(value, Mapping) else value or ())
        values += [None] * (len(items) - len(values))
        for at, (data, item, kind, wide) in enumerate(
            zip(items, values, cycle(own.of), cycle(stored or ("any",)))
        ):
            has_key = is_map and at % 2
            part.items[slot := items[at - 1] if has_key and items[at - 1] not in part.items else at] = data
            yield slot, values[at - 1] if has_key else at, item, kind, wide


@lru_cache(maxsize=256)
def _defaults_of(kind: Any) -> dict[str, object]:
    return {field.name: field.default for info in types_in(kind)[:1] for field in getattr(info, "fields", ())}


def _replace(parent: Any, key: Any, part: Part) -> None:
    if isinstance(parent, dict | list):
        parent[key] = part.value
    elif isinstance(parent, tuple):
        # Deleted keys are detected by replacing a dictionary with one that records them.
        # That is impossible inside a tuple, so assume that every key may have been deleted.
        part.delete()
    else:
        set_field(parent, key, part.value)
