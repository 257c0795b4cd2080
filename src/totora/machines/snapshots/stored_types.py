"""The schemas in a snapshot of replicated objects, and the check of its parts against the classes of this program.

That check is for snapshots without a catalog from the log: of plain classes, and from before rules 8.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, NoReturn

import msgspec

from ...core.version_numbers import program_of
from ...errors import ConfigurationError
from ...schema.additions import Surplus
from ...schema.catalog import Catalog, ObjectTypes
from ...schema.compatibility import Difference, SchemaComparison, Use
from ...schema.conflicts import Conflict, Missing
from ...schema.defaults import are_equal
from ...schema.schema import Compound, Record, Schema
from ...schema.translation import Rewriter, ToStored, is_default
from ...schema.upgrade import Upgrade
from ...schema.wide_values import exceeds_floats
from ..classes.metadata import is_ready_made, lifetime_of, object_name, value_types_of
from ..classes.migrations import migrations_of
from ..classes.replicated import Replicated, is_plain
from ..values.attributes import PART, Attribute, read_part, state_of
from ..values.unset_fields import has_added_fields
from .contents import Edits, attribute_gone, has_data
from .headers import MARKER, header_part

_PREFIX: Final = "$"
"""That of the catalog (`headers`)."""

INITIAL_BYTES_MAX: Final = 1_024

_ENCODE: Final = msgspec.msgpack.Encoder().encode
_NO_DATA: Final = tuple(map(_ENCODE, (None, [], {})))


def types_of(replica: Replicated, version: int, *, gets_jobs: bool = False) -> ObjectTypes:
    """The types of an object.

    version: the latest one of the program.
    gets_jobs: it is a queue to which commands can add jobs.
    """
    kind, values = type(replica), value_types_of(replica).stored
    attributes = () if is_ready_made(kind) else state_of(kind).attributes.values()
    initial = {attribute.stored: attribute.encoded_initial for attribute in attributes}
    return ObjectTypes(
        {attribute.stored: attribute.schema for attribute in attributes},
        ()
        if values is None
        else (msgspec.structs.replace(values, version=program_of(version), is_compared=gets_jobs),),
        tuple(migrations_of(kind, program_of(lifetime_of(replica).since)).values()),
        {name: value for name, value in initial.items() if 0 < len(value) <= INITIAL_BYTES_MAX},
        kind.__totora_transactional__,
    )


def schema_part(owner: str, catalog: Catalog, version: int) -> bytes:
    """The part that describes the parts after it.

    owner: an object that all members know.
    version: the version in force.
    """
    text = base64.b64encode(catalog.encode()).decode()
    return header_part(owner, _PREFIX, f"{program_of(version)} {text}")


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
    former, version = assumed, own.version
    adapters = dict(_adapters(former, objects, version, version + 1))
    for part in parts:
        name, stored, value = read_part(part)
        if stored.startswith(_PREFIX):
            is_transactional = any(each.is_transactional for each in own.objects.values())
            may_add = is_transactional and not any(map(is_plain, objects.values()))
            former, version = _compatible_catalog(stored, own, may_add=may_add)
            edits.version, next_version = version, max(version + 1, own.version)
            adapters = dict(
                _adapters(former, objects, version, next_version, is_later=former.version > own.version)
            )
            edits.unchanged.update(_unchanged(former, objects))
            edits.unmarked_conversions.extend(
                each.text for each in _unmarked_conversions(former, objects, version, next_version)
            )
        elif adapter := adapters.get((name, stored)):
            if adapter.has_added_fields:
                edits.extended.add((name, adapter.attribute))
            # Only members that execute a command themselves can have values that no other member needs.
            adapter.is_later &= (name, stored) not in edits.headers.agreed
            adapter.is_agreed = (name, stored) in edits.headers.agreed
            adapted = adapter.adapt(bytes(value))
            if adapter.is_agreed:
                adapted = bytes(value)
            elif adapted != bytes(value):
                edits.rewritten.add((name, stored))
            yield _ENCODE((name, stored, msgspec.Raw(adapted)))
        elif name not in objects or not _is_gone(objects[name], stored, former):
            yield part
        elif _may_be_renamed(objects[name], stored, value, former, own):
            raise attribute_gone(type(objects[name]).__name__, stored, max(version + 1, own.version))
        elif not _is_discarded(objects[name], stored, value, former):
            if (name, stored) in edits.headers.agreed and has_data(value):
                raise attribute_gone(type(objects[name]).__name__, stored, max(version + 1, own.version))
            yield part


def conflicts_in(
    parts: Iterable[bytes],
    objects: Mapping[str, Replicated],
    own: Catalog,
    assumed: Catalog,
    next_version: int,
) -> list[Conflict]:
    """All changes of attributes for which a restore refuses a snapshot, or warns. This changes nothing.

    assumed: as in `checked`.
    next_version: the version for the declarations.
    """
    found: dict[Conflict, None] = {}
    former, version = assumed, own.version
    adapters: dict[tuple[str, str], _Adapter | None] = {}
    renamed: dict[tuple[str, str], Attribute] | None = None
    for part in parts:
        name, stored, value = ("", "", msgspec.Raw()) if part == MARKER else PART.decode(part)
        if stored.startswith(_PREFIX):
            former, version = _catalog_in(stored)
            found |= dict.fromkeys(_unmarked_conversions(former, objects, version, next_version))
        if name not in objects or name not in former.objects or stored not in former.objects[name].attributes:
            continue
        replica, schema = objects[name], former.objects[name].attributes[stored]
        renamed = dict(_probable_renames(former, objects)) if renamed is None else renamed
        attribute = state_of(type(replica)).stored.get(stored) or renamed.get((name, stored))
        if _is_gone(replica, stored, former):
            is_lost = has_data(value) and not _is_discarded(replica, stored, value, former)
            if is_lost or _may_be_renamed(replica, stored, value, former, own):
                found[gone_attribute(replica, stored, attribute, next_version)] = None
        if (name, stored) not in adapters:
            adapters[name, stored] = (
                _Adapter(schema, attribute, version, next_version, found.setdefault, writer=former.version)
                if attribute is not None and attribute.schema != schema
                else None
            )
        if adapter := adapters[name, stored]:
            adapter.adapt(bytes(value))
    return list(found)


def gone_attribute(
    replica: Replicated, stored: str, successor: Attribute | None, next_version: int
) -> Conflict:
    """successor: the attribute that it has probably become."""
    kind, name = type(replica).__name__, object_name(replica)
    choices, missing = f"removed={ {stored: next_version} }", Missing("class", name, "removed", stored)
    if successor is not None:
        choices = f"renamed={ {successor.public: stored} } or {choices}"
        missing = Missing("class", name, "renamed", successor.public, stored)
    text = f"the snapshot contains {kind}.{stored}, and the class has no such attribute: write {choices} in its header"
    return Conflict(text, (missing,))


def _probable_renames(
    former: Catalog, objects: Mapping[str, Replicated]
) -> Iterator[tuple[tuple[str, str], Attribute]]:
    """Pair the attributes that are gone with new ones: those of the same type, then those that declarations make readable."""
    for name in former.objects.keys() & objects.keys():
        replica, schemas = objects[name], former.objects[name].attributes
        gone = [stored for stored in schemas if _is_gone(replica, stored, former)]
        left = _new_attributes(replica, former)
        for is_alike in (Schema.__eq__, _accepts_with_declarations):
            for stored in tuple(gone):
                if new := next((each for each in left if is_alike(each.schema, schemas[stored])), None):
                    gone.remove(stored)
                    left.remove(new)
                    yield (name, stored), new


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


def _is_gone(replica: Replicated, stored: str, former: Catalog) -> bool:
    """Whether this was an attribute, and the class lacks it without a declaration."""
    state, types = state_of(type(replica)), former.objects.get(object_name(replica))
    is_known = stored in state.stored or stored in state.removed
    return not is_known and types is not None and stored in types.attributes


def _new_attributes(replica: Replicated, former: Catalog) -> list[Attribute]:
    known = former.objects[object_name(replica)].attributes
    return [each for each in state_of(type(replica)).attributes.values() if each.stored not in known]


def _may_be_renamed(
    replica: Replicated, stored: str, value: msgspec.Raw, former: Catalog, own: Catalog
) -> bool:
    """Whether an attribute that is gone may have another name now, with which it would get another value."""
    schema = former.objects[object_name(replica)].attributes[stored]
    initial = (
        each.encoded_initial for each in _new_attributes(replica, former) if _accepts(each.schema, schema)
    )
    return former.version <= own.version and any(
        each and not are_equal(each, bytes(value)) for each in initial
    )


def _is_discarded(replica: Replicated, stored: str, value: msgspec.Raw, former: Catalog) -> bool:
    """Whether an attribute that is gone has its unchanged initial value, as after going back."""
    initial = former.objects[object_name(replica)].initial.get(stored)
    return not _new_attributes(replica, former) and are_equal(initial, bytes(value))


def _accepts_with_declarations(now: Schema, former: Schema) -> bool:
    return all(each.missing for each in SchemaComparison(former, now, Use.STATE).conflicts)


def _accepts(now: Schema, former: Schema) -> bool:
    return SchemaComparison(former, now, Use.STATE).conflict is None


def catalog_of(part: bytes) -> tuple[Catalog, int] | None:
    """The catalog and the version in a `schema_part`; None: it is another part."""
    stored = read_part(part)[1]
    return _catalog_in(stored) if stored.startswith(_PREFIX) else None


def _catalog_in(text: str) -> tuple[Catalog, int]:
    version, _, encoded = text.removeprefix(_PREFIX).partition(" ")
    return Catalog.decode(base64.b64decode(encoded)) or Catalog(), int(version)


def _compatible_catalog(text: str, own: Catalog, *, may_add: bool = False) -> tuple[Catalog, int]:
    """The catalog and the version of a snapshot. Raises ConfigurationError if its commands or values conflict.

    may_add: the log after it may have a catalog. The data directory and the handshakes then decide about additions.
    """
    former, version = _catalog_in(text)
    if may_add and any(Upgrade(former, own, version).snapshot_conflicts()):
        own = Surplus(own, former, version or 1).rest
    for conflict in Upgrade(former, own, version).snapshot_conflicts():
        raise ConfigurationError(f"the snapshot holds data of another type: {conflict.text}")
    return former, version


def _unchanged(former: Catalog, objects: Mapping[str, Replicated]) -> Iterator[tuple[str, str]]:
    for name in former.objects.keys() & objects.keys():
        for attribute in state_of(type(objects[name])).attributes.values():
            if former.objects[name].attributes.get(attribute.stored) == attribute.schema:
                yield name, attribute.name


def _unmarked_conversions(
    former: Catalog, objects: Mapping[str, Replicated], version: int, next_version: int
) -> Iterator[Conflict]:
    for name in sorted(former.objects.keys() & objects.keys()):
        kind = type(objects[name])
        is_converted = kind.__totora_transactional__ and not former.objects[name].is_transactional
        if is_converted and kind.__totora_converted__ <= version:
            yield Conflict(
                f"{kind.__name__} was a plain class, so a command that fails after a change has another effect on members that "
                f"are not upgraded yet: write `class {kind.__name__}(Transactional, converted={next_version})`",
                (Missing("class", name, "converted"),),
            )


def _adapters(
    former: Catalog,
    objects: Mapping[str, Replicated],
    version: int,
    next_version: int,
    *,
    is_later: bool = False,
) -> Iterator[tuple[tuple[str, str], _Adapter]]:
    """An adapter for each attribute whose type has changed, with the names of the object and the attribute."""
    for name in former.objects.keys() & objects.keys():
        attributes = state_of(type(objects[name])).stored
        schemas = former.objects[name].attributes
        for each in attributes.values():
            if each.name != each.stored and {each.name, each.stored} <= schemas.keys():
                raise ConfigurationError(
                    f"{each.label} is declared as renamed, but the snapshot has both {each.name!r} and "
                    f"{each.stored!r}: write removed={ {each.stored: next_version} } instead"
                )
        for stored, schema in schemas.items():
            if stored in attributes and schema != attributes[stored].schema:
                yield (
                    (name, stored),
                    _Adapter(
                        schema,
                        attributes[stored],
                        version,
                        next_version,
                        _refuse,
                        writer=former.version,
                        is_later=is_later,
                    ),
                )


def _refuse(conflict: Conflict) -> NoReturn:
    raise ConfigurationError(f"the snapshot holds data of another type: {conflict.text}")


class _Adapter(Rewriter):
    """Adapts the stored values of an attribute to its current type.

    A field may disappear without a declaration while it has its default everywhere. So the previous program can read
    the snapshots of one that has added a field. If a default has changed or is gone, omitted fields get the former one.

    is_later: a program with a later version has written the values. Its new fields are discarded, like its new attributes.
    is_agreed: the values have an agreed type, which gives them their meaning. They are only checked, so that they keep the
        bytes that all members have.

    version: the one that was in force. next_version: the one to suggest. writer: that of the program that wrote the values.
    report: gets each change that the values do not allow.
    """

    def __init__(
        self,
        former: Schema,
        attribute: Attribute,
        version: int,
        next_version: int,
        report: Callable[[Conflict], object],
        *,
        writer: int,
        is_later: bool = False,
    ) -> None:
        self._writer = writer
        self.is_later, self.is_agreed, self._version = is_later, False, version
        self._label, self._next_version, self._report = attribute.label, next_version, report
        self._comparison = SchemaComparison(
            former, attribute.schema, Use.STATE, next_version, in_force=version
        )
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
        # A record that omits its defaults may be encoded like an empty collection.
        if data in _NO_DATA and (data == _NO_DATA[0] or not any(each.root for each in self._schema.members)):
            return data
        for conflict in self._comparison.conflicts:
            self._refuse(conflict)
        try:
            return self(data)
        except RecursionError:
            raise ConfigurationError(
                f"{self._label} is nested too deeply for this change of its type: keep the former fields and defaults"
            ) from None

    def _refuse(self, found: Difference) -> None:
        remedy = (
            f"keep the former type, and fill a new field or attribute in a @migration({self._next_version})"
        )
        if self._writer > self._version > 0:
            remedy += (
                f"; if version {self._writer} has added it, go back to version {self._version} on all members, "
                "and then start this release"
            )
        self._report(found.conflict(self._label, remedy))

    def _selects(self, kind: Record | Compound | str) -> bool:
        if isinstance(kind, Record):
            return kind in self._comparison.dropped or kind in self._omitted or bool(kind.removed)
        is_int = (kind if isinstance(kind, str) else kind.kind) == "int"
        return bool(self._comparison.rounded) if is_int else kind in self._comparison.lost

    def _check(self, kind: Compound | str, value: object) -> None:
        if self._rounding is not None and isinstance(value, int) and _is_rounded(value):
            self._refuse(self._rounding)
        for constant, found in self._comparison.lost.get(kind, {}).items():
            if constant.is_in(value):
                self._refuse(found)

    def _edit(self, record: Record, values: dict[str, bytes]) -> dict[str, bytes]:
        dropped, outer = self._comparison.dropped.get(record, {}), self._rounding
        for name, default in () if self.is_agreed else self._omitted.get(record, {}).items():
            values.setdefault(name, default)
        for name, since in record.removed:
            if since <= self._version:
                values.pop(name, None)
        for field in record.fields:
            if field.name not in values:
                continue
            if field.name not in dropped:
                self._rounding = self._comparison.rounded.get(field)
                values[field.name] = self.rewrite(field.kind, values[field.name])
                continue
            value, loss = values[field.name], None if self.is_later else dropped[field.name]
            del values[field.name]
            if loss is not None and not (is_default(field, value) or are_equal(value, field.default)):
                self._refuse(loss)
        self._rounding = outer
        return values


def _is_rounded(number: int) -> bool:
    return exceeds_floats(number) or float(number) != number
