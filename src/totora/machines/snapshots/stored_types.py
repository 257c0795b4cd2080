"""The schemas in a snapshot of replicated objects, and the check of its parts against the classes of this program."""

from __future__ import annotations

import base64
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from ...core.version_numbers import program_of
from ...errors import ConfigurationError
from ...schema.catalog import Catalog, ObjectTypes
from ...schema.compatibility import Difference, SchemaComparison, Use
from ...schema.defaults import are_equal
from ...schema.schema import Compound, Record, Schema
from ...schema.translation import Rewriter, ToStored, is_default
from ...schema.upgrade import Upgrade
from ..encoding.state import PART, Attribute, state_of
from ..encoding.unset_fields import has_added_fields
from ..migrations import migrations_of
from ..own import is_ready_made
from ..replicated import Replicated
from .contents import Edits, attribute_gone

_PREFIX: Final = "$"
"""The catalog is stored as the name of an attribute with this prefix and an empty value, which earlier releases ignore."""

INITIAL_BYTES_MAX: Final = 1_024

_ENCODE: Final = msgspec.msgpack.Encoder().encode
_NO_DATA: Final = tuple(map(_ENCODE, (None, [], {})))


def types_of(replica: Replicated, version: int, *, gets_jobs: bool = False) -> ObjectTypes:
    """The types of an object.

    version: the latest one of the program.
    gets_jobs: it is a queue to which commands can add jobs.
    """
    kind, values = type(replica), replica.__totora__.values
    attributes = () if is_ready_made(kind) else state_of(kind).attributes.values()
    initial = {attribute.stored: attribute.encoded_initial for attribute in attributes}
    return ObjectTypes(
        {attribute.stored: attribute.schema for attribute in attributes},
        ()
        if values is None
        else (msgspec.structs.replace(values, version=program_of(version), is_compared=gets_jobs),),
        tuple(migrations_of(kind, program_of(replica.__totora__.since)).values()),
        {name: value for name, value in initial.items() if 0 < len(value) <= INITIAL_BYTES_MAX},
        kind.__totora_transactional__,
    )


def schema_part(owner: str, catalog: Catalog, version: int) -> bytes:
    """The part that describes the parts after it.

    owner: an object that all members know.
    version: the version in force.
    """
    text = base64.b64encode(catalog.encode()).decode()
    return _ENCODE((owner, f"{_PREFIX}{program_of(version)} {text}", None))


def checked(
    parts: Iterable[bytes],
    objects: Mapping[str, Replicated],
    own: Catalog,
    assumed: Catalog,
    edits: Edits,
) -> Iterator[bytes]:
    """The parts of a snapshot, without its schemas and without the fields that this program lacks.

    assumed: describes the attributes if the snapshot has no schemas.
    edits: gets what the comparison of the schemas shows.

    Raises ConfigurationError if a stored value would be lost or change its meaning.
    """
    former = assumed
    adapters = dict(_adapters(former, objects, own.version))
    for part in parts:
        name, stored, value = PART.decode(part)
        if stored.startswith(_PREFIX):
            former, version = _compatible_catalog(stored, own)
            adapters = dict(_adapters(former, objects, version))
            edits.unchanged.update(_unchanged(former, objects))
            edits.unmarked_conversions.extend(_unmarked_conversions(former, objects, version))
        elif adapter := adapters.get((name, stored)):
            if adapter.has_added_fields:
                edits.extended.add((name, adapter.attribute))
            yield _ENCODE((name, stored, msgspec.Raw(adapter.adapt(bytes(value)))))
        elif name not in objects or not _is_discarded(objects[name], stored, value, former, own):
            yield part


def may_refuse(parts: Iterable[bytes], own: Catalog, assumed: Catalog) -> bool:
    """Whether this program may be unable to restore a snapshot. Its schemas decide, not its values.

    assumed: as in `checked`.
    """
    former, version = Catalog(objects=assumed.objects), 1
    names = (PART.decode(part)[1] for part in parts)
    if text := next((name for name in names if name.startswith(_PREFIX)), None):
        try:
            former, version = _compatible_catalog(text, own)
        except ConfigurationError:
            return True
    return version < own.baseline or not own.includes(former)


def formerly_recursive(first_part: bytes, objects: Mapping[str, Replicated]) -> Iterator[str]:
    """The attributes whose type is recursive in the schemas of a snapshot, but not in this program."""
    _, text, _ = PART.decode(first_part)
    former = _catalog_in(text)[0].objects if text.startswith(_PREFIX) else {}
    for name in former.keys() & objects.keys():
        own = state_of(type(objects[name])).stored
        for stored, schema in former[name].attributes.items():
            if schema.is_recursive and stored in own and not own[stored].schema.is_recursive:
                yield f"{name}.{stored}"


def _is_discarded(
    replica: Replicated, stored: str, value: msgspec.Raw, former: Catalog, own: Catalog
) -> bool:
    """Whether a part is the unchanged initial value of an attribute that the class lacks, as after going back.

    Raises ConfigurationError if the attribute may have been renamed, and would get another value.
    """
    state, types = state_of(type(replica)), former.objects.get(replica.__totora__.name)
    if stored in state.stored or stored in state.removed or types is None or stored not in types.attributes:
        return False
    new = [each for each in state.attributes.values() if each.stored not in types.attributes]
    initial = [each.encoded_initial for each in new if _accepts(each.schema, types.attributes[stored])]
    if former.version <= own.version and any(each and not are_equal(each, bytes(value)) for each in initial):
        raise attribute_gone(type(replica).__name__, stored, own.version + 1)
    return not new and are_equal(types.initial.get(stored), bytes(value))


def _accepts(now: Schema, former: Schema) -> bool:
    return SchemaComparison(former, now, Use.STATE).conflict is None


def _catalog_in(text: str) -> tuple[Catalog, int]:
    version, _, encoded = text.removeprefix(_PREFIX).partition(" ")
    return Catalog.decode(base64.b64decode(encoded)) or Catalog(), int(version)


def _compatible_catalog(text: str, own: Catalog) -> tuple[Catalog, int]:
    """The catalog and the version of a snapshot. Raises ConfigurationError if its commands or values conflict."""
    former, version = _catalog_in(text)
    for conflict in Upgrade(former, own, version).snapshot_conflicts():
        raise ConfigurationError(f"the snapshot holds data of another type: {conflict}")
    return former, version


def _unchanged(former: Catalog, objects: Mapping[str, Replicated]) -> Iterator[tuple[str, str]]:
    for name in former.objects.keys() & objects.keys():
        for attribute in state_of(type(objects[name])).attributes.values():
            if former.objects[name].attributes.get(attribute.stored) == attribute.schema:
                yield name, attribute.name


def _unmarked_conversions(former: Catalog, objects: Mapping[str, Replicated], version: int) -> Iterator[str]:
    for name in sorted(former.objects.keys() & objects.keys()):
        kind = type(objects[name])
        is_converted = kind.__totora_transactional__ and not former.objects[name].is_transactional
        if is_converted and kind.__totora_converted__ <= version:
            yield (
                f"{kind.__name__} was a plain class, so a command that fails after a change has another effect on members that "
                f"are not upgraded yet: write `class {kind.__name__}(Transactional, converted={version + 1})`"
            )


def _adapters(
    former: Catalog, objects: Mapping[str, Replicated], version: int
) -> Iterator[tuple[tuple[str, str], _Adapter]]:
    """An adapter for each attribute whose type has changed, with the names of the object and the attribute."""
    for name in former.objects.keys() & objects.keys():
        attributes = state_of(type(objects[name])).stored
        schemas = former.objects[name].attributes
        for each in attributes.values():
            if each.name != each.stored and {each.name, each.stored} <= schemas.keys():
                raise ConfigurationError(
                    f"{each.label} is declared as renamed, but the snapshot has both {each.name!r} and "
                    f"{each.stored!r}: write removed={ {each.stored: version + 1} } instead"
                )
        for stored, schema in schemas.items():
            if stored in attributes and schema != attributes[stored].schema:
                yield (name, stored), _Adapter(schema, attributes[stored], version + 1)


class _Adapter(Rewriter):
    """Adapts the stored values of an attribute to its current type.

    A field may disappear without a declaration while it has its default everywhere. So the previous program can read
    the snapshots of one that has added a field. If a default has changed or is gone, omitted fields get the former one.
    """

    def __init__(self, former: Schema, attribute: Attribute, next_version: int) -> None:
        self._label, self._next_version = attribute.label, next_version
        self._comparison = SchemaComparison(former, attribute.schema, Use.STATE, next_version)
        self.attribute = attribute.name
        self.has_added_fields = bool(self._comparison.added) and has_added_fields(attribute.hint)
        self._rounding = self._comparison.rounded.get(None)
        """The change to float in the field that is being read."""
        to_stored = ToStored(former).rewrite
        changed = self._comparison.former_defaults
        # The encoding of a default does not show changes of the defaults that it omits itself.
        self._omitted = {
            record: {
                each.name: to_stored(each.kind, each.default)
                for each in record.fields
                if each.default and (record.omits_defaults or record.in_order or each in changed[record])
            }
            for record in former.records
            if record in changed or (changed and record.omits_defaults)
        }
        super().__init__(former)

    def adapt(self, data: bytes) -> bytes:
        conflict = self._comparison.conflict
        # A record that omits its defaults may be encoded like an empty collection.
        if data in _NO_DATA and (data == _NO_DATA[0] or not any(each.root for each in self._schema.members)):
            return data
        if conflict is not None:
            raise self._refusal(conflict)
        try:
            return self(data)
        except RecursionError:
            raise ConfigurationError(
                f"{self._label} is nested too deeply for this change of its type: keep the former fields and defaults"
            ) from None

    def _refusal(self, found: Difference) -> ConfigurationError:
        remedy = (
            f"keep the former type, and fill a new field or attribute in a @migration({self._next_version})"
        )
        return ConfigurationError(
            f"the snapshot holds data of another type: {found.message(self._label, remedy)}"
        )

    def _selects(self, kind: Record | Compound | str) -> bool:
        if isinstance(kind, Record):
            return kind in self._comparison.dropped or kind in self._omitted
        is_int = (kind if isinstance(kind, str) else kind.kind) == "int"
        return bool(self._comparison.rounded) if is_int else kind in self._comparison.lost

    def _check(self, kind: Compound | str, value: object) -> None:
        if self._rounding is not None and isinstance(value, int) and float(value) != value:
            raise self._refusal(self._rounding)
        for constant, found in self._comparison.lost.get(kind, {}).items():
            if constant.is_in(value):
                raise self._refusal(found)

    def _edit(self, record: Record, values: dict[str, bytes]) -> dict[str, bytes]:
        dropped, outer = self._comparison.dropped.get(record, {}), self._rounding
        for name, default in self._omitted.get(record, {}).items():
            values.setdefault(name, default)
        for field in record.fields:
            if field.name not in values:
                continue
            if field.name not in dropped:
                self._rounding = self._comparison.rounded.get(field)
                values[field.name] = self.rewrite(field.kind, values[field.name])
                continue
            value, loss = values.pop(field.name), dropped[field.name]
            if loss is not None and not (is_default(field, value) or are_equal(value, field.default)):
                raise self._refusal(loss)
        self._rounding = outer
        return values
