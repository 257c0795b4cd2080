"""The schemas in a snapshot of replicated objects, and the check of its parts against the classes of this program.

That check is for snapshots whose schemas did not come from the log: those of plain classes, and those from before
feature level 8.
"""

import base64
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, NoReturn

import msgspec

from ...errors import ConfigurationError
from ...schema.additions import Additions
from ...schema.catalog import Catalog, ObjectTypes
from ...schema.compatibility import Difference, SchemaComparison, Use
from ...schema.conflicts import Conflict, Missing
from ...schema.defaults import are_equal
from ...schema.schema import Compound, Field, Record, Schema
from ...schema.translation import Rewriter, ToStored, is_default
from ...schema.upgrade import Upgrade
from ...schema.wide_values import exceeds_floats
from ...version_numbers import program_of
from ..declaring.metadata import is_ready_made, lifetime_of, object_name, value_types_of
from ..declaring.migrations import named_migrations
from ..declaring.replicated import Replicated, is_plain
from ..values.attributes import PART, Attribute, read_part, state_of
from ..values.unset_fields import has_added_fields
from .contents import Edits, attribute_gone, has_data
from .gone_attributes import gone_attribute, probable_successors
from .headers import MARKER, header_part

_PREFIX: Final = "$"
"""The prefix of the header that holds the schemas of a snapshot (`headers`)."""

INITIAL_BYTES_MAX: Final = 1_024

_ENCODE: Final = msgspec.msgpack.Encoder().encode
_NO_DATA: Final = tuple(map(_ENCODE, (None, [], {})))


def types_of(replica: Replicated, version: int, *, gets_jobs: bool = False) -> ObjectTypes:
    """Describe the stored types, initial values and migrations of an object, for the program's `Catalog`.

    version: the latest version of the program.
    gets_jobs: whether the object is a queue to which commands can add jobs.
    """
    kind, values = type(replica), value_types_of(replica).stored
    attributes = () if is_ready_made(kind) else state_of(kind).attributes.values()
    initial = {attribute.stored: attribute.encoded_initial for attribute in attributes}
    lifetime = lifetime_of(replica)
    migrations = named_migrations(object_name(replica), kind, program_of(lifetime.since), lifetime.removed)
    return ObjectTypes(
        {attribute.stored: attribute.schema for attribute in attributes},
        ()
        if values is None
        else (msgspec.structs.replace(values, version=program_of(version), is_compared=gets_jobs),),
        tuple(each.version for each in migrations),
        {name: value for name, value in initial.items() if 0 < len(value) <= INITIAL_BYTES_MAX},
        kind.__totora_transactional__,
        named_migrations=migrations,
        removed=lifetime.removed,
    )


def schema_part(owner: str, catalog: Catalog, version: int) -> bytes:
    """Encode the program's schemas as the header that gives the types of the snapshot's following parts.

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
    """Check the parts of a snapshot against this program, and yield them adapted to its types, without the schemas.

    assumed: describes the attributes if the snapshot has no schemas.
    edits: gets what the comparison of the schemas shows.

    Raises ConfigurationError if a stored value would be lost or change its meaning.
    """
    check = _SnapshotCheck(objects, own, assumed, own.version, edits)
    for part in parts:
        name, stored, value = read_part(part)
        if stored.startswith(_PREFIX):
            former, version = _compatible_catalog(stored, own, may_add=_may_have_logged_catalog(objects, own))
            check = _SnapshotCheck(
                objects, own, former, version, edits, is_later=former.version > own.version
            )
            check.note_schemas()
        elif (name, stored) in check.adapters:
            yield _ENCODE((name, stored, msgspec.Raw(check.adapted(name, stored, bytes(value)))))
        elif check.keeps(name, stored, value):
            yield part


def _may_have_logged_catalog(objects: Mapping[str, Replicated], own: Catalog) -> bool:
    is_transactional = any(each.is_transactional for each in own.objects.values())
    return is_transactional and not any(map(is_plain, objects.values()))


class _SnapshotCheck:
    """Checks the parts of a snapshot against this program. Its methods raise ConfigurationError if data would be lost.

    own, former: the schemas of this program and of the snapshot.
    version: the version that was in force.
    is_later: whether a program with a later version has written the snapshot.
    """

    def __init__(
        self,
        objects: Mapping[str, Replicated],
        own: Catalog,
        former: Catalog,
        version: int,
        edits: Edits,
        *,
        is_later: bool = False,
    ) -> None:
        self._objects: Final = objects
        self._own: Final = own
        self._former: Final = former
        self._version: Final = version
        self._next_version: Final = max(version + 1, own.version)
        self._edits: Final = edits
        self.adapters: Final = dict(
            _adapters(former, objects, version, self._next_version, is_later=is_later)
        )

    def note_schemas(self) -> None:
        """Record in `edits` how this program differs from the snapshot's writer, as far as their schemas show."""
        self._edits.version = self._version
        self._edits.unchanged.update(_unchanged(self._former, self._objects))
        conversions = _unmarked_conversions(self._former, self._objects, self._version, self._next_version)
        self._edits.unmarked_conversions.extend(each.text for each in conversions)

    def adapted(self, name: str, stored: str, value: bytes) -> bytes:
        """Check the value of a part whose attribute has another type now, and return the bytes to restore."""
        adapter = self.adapters[name, stored]
        if adapter.has_added_fields:
            self._edits.extended.add((name, adapter.attribute))
        adapter.is_agreed = (name, stored) in self._edits.headers.agreed
        if adapter.is_agreed:
            # The leader replicated these values to all members, so fields from a newer program must not be discarded.
            # Discarding is safe only if the snapshot's writer executed the commands itself, so that no other member
            # needs those fields.
            adapter.is_later = False
            # The adapted value is discarded, because all members must keep the same bytes. The call only checks it.
            adapter.adapt(value)
            return value
        adapted = adapter.adapt(value)
        if adapted != value:
            self._edits.rewritten.add((name, stored))
        return adapted

    def keeps(self, name: str, stored: str, value: msgspec.Raw) -> bool:
        """Whether to restore a stored value that needs no conversion.

        Returns False if the class no longer has its attribute, and nothing is lost with it.
        """
        replica = self._objects.get(name)
        if replica is None or not _is_gone(replica, stored, self._former):
            return True
        if _may_be_renamed(replica, stored, value, self._former, self._own):
            raise attribute_gone(type(replica).__name__, stored, self._next_version)
        if _is_discarded(replica, stored, value, self._former):
            return False
        if (name, stored) in self._edits.headers.agreed and has_data(value):
            raise attribute_gone(type(replica).__name__, stored, self._next_version)
        return True


def conflicts_in(
    parts: Iterable[bytes],
    objects: Mapping[str, Replicated],
    own: Catalog,
    assumed: Catalog,
    next_version: int,
) -> list[Conflict]:
    """List all changes of attributes for which a restore would refuse this snapshot or warn, without restoring it.

    assumed: describes the attributes if the snapshot has no schemas.
    next_version: the version that the suggested declarations name.
    """
    found: dict[Conflict, None] = {}
    former = assumed
    version = own.version
    adapters: dict[tuple[str, str], _Adapter] = {}
    successors: dict[str, dict[str, Attribute]] = {}
    for part in parts:
        if part == MARKER:
            continue
        name, stored, value = PART.decode(part)
        if stored.startswith(_PREFIX):
            former, version = _catalog_in(stored)
            found |= dict.fromkeys(_unmarked_conversions(former, objects, version, next_version))
        schema = former.objects.get(name, ObjectTypes()).attributes.get(stored)
        if name not in objects or schema is None:
            continue
        replica = objects[name]
        attribute = state_of(type(replica)).stored.get(stored)
        if _is_gone(replica, stored, former):
            if name not in successors:
                successors[name] = _successors(replica, former)
            # The class lacks this stored attribute, so check its values against the one that it has probably become.
            # The user then learns of all missing declarations in one report.
            attribute = successors[name].get(stored)
            if _loses_value(replica, stored, value, former, own):
                found[gone_attribute(replica, stored, attribute, next_version)] = None
        if attribute is None or attribute.schema == schema:
            continue
        if (name, stored) not in adapters:
            adapters[name, stored] = _Adapter(
                schema, attribute, version, next_version, found.setdefault, writer=former.version
            )
        adapters[name, stored].adapt(bytes(value))
    return list(found)


def _successors(replica: Replicated, former: Catalog) -> dict[str, Attribute]:
    schemas = former.objects[object_name(replica)].attributes
    gone = {stored: schema for stored, schema in schemas.items() if _is_gone(replica, stored, former)}
    return probable_successors(gone, _new_attributes(replica, former))


def _loses_value(replica: Replicated, stored: str, value: msgspec.Raw, former: Catalog, own: Catalog) -> bool:
    """Whether data would be lost because the class no longer has the attribute of this stored value."""
    if has_data(value) and not _is_discarded(replica, stored, value, former):
        return True
    return _may_be_renamed(replica, stored, value, former, own)


def may_refuse(parts: Iterable[bytes], own: Catalog, assumed: Catalog) -> bool:
    """Whether this program may be unable to restore a snapshot. Its schemas decide, not its values.

    assumed: describes the attributes if the snapshot has no schemas.
    """
    former = Catalog(objects=assumed.objects)
    version = 1
    names = (PART.decode(part)[1] for part in parts)
    if text := next((name for name in names if name.startswith(_PREFIX)), None):
        try:
            former, version = _compatible_catalog(text, own)
        except ConfigurationError:
            return True
    return version < own.baseline or not own.includes(former)


def formerly_recursive(first_part: bytes, objects: Mapping[str, Replicated]) -> Iterator[str]:
    """Yield the attributes whose type is recursive in the schemas of a snapshot, but not in this program."""
    _, text, _ = PART.decode(first_part)
    former = _catalog_in(text)[0].objects if text.startswith(_PREFIX) else {}
    for name in former.keys() & objects.keys():
        own = state_of(type(objects[name])).stored
        for stored, schema in former[name].attributes.items():
            if schema.is_recursive and stored in own and not own[stored].schema.is_recursive:
                yield f"{name}.{stored}"


def _is_gone(replica: Replicated, stored: str, former: Catalog) -> bool:
    """Whether this was an attribute, and the class lacks it without a declaration."""
    state = state_of(type(replica))
    types = former.objects.get(object_name(replica))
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
    """Whether a stored attribute that the class lacks may be dropped, as after a rollback.

    It must still have its initial value, and the class must have no new attribute to which it may have been renamed.
    """
    initial = former.objects[object_name(replica)].initial.get(stored)
    return not _new_attributes(replica, former) and are_equal(initial, bytes(value))


def _accepts(now: Schema, former: Schema) -> bool:
    return SchemaComparison(former, now, Use.STATE).conflict is None


def catalog_of(part: bytes) -> tuple[Catalog, int] | None:
    """Decode the types and the version from a snapshot's `schema_part`. Returns None for any other part."""
    stored = read_part(part)[1]
    return _catalog_in(stored) if stored.startswith(_PREFIX) else None


def _catalog_in(text: str) -> tuple[Catalog, int]:
    version, _, encoded = text.removeprefix(_PREFIX).partition(" ")
    return Catalog.decode(base64.b64decode(encoded)) or Catalog(), int(version)


def _compatible_catalog(text: str, own: Catalog, *, may_add: bool = False) -> tuple[Catalog, int]:
    """Decode the schemas and the version in a snapshot's header, and check them against this program (`own`).

    Raises ConfigurationError if the types of commands or values conflict.

    may_add: accept what this program has added since the snapshot, because later log entries may record it.
        Such additions are checked against the data directory and in the handshakes instead.
    """
    former, version = _catalog_in(text)
    if may_add and any(Upgrade(former, own, version).snapshot_conflicts()):
        own = Additions(own, former, version or 1).rest
    conflict = next(Upgrade(former, own, version).snapshot_conflicts(), None)
    if conflict is not None:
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
    """Yield an adapter for each attribute whose type has changed, with the names of the object and the attribute."""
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
    is_agreed: the log has recorded a type for the values, which gives them their meaning. They are only checked, so
        that they keep the bytes that all members have.

    version: the version that was in force.
    next_version: the version to suggest in messages.
    writer: the version of the program that wrote the values.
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
        self.is_later = is_later
        self.is_agreed = False
        self._version = version
        self._next_version = next_version
        self._label = attribute.label
        self._report = report
        self._comparison = SchemaComparison(
            former, attribute.schema, Use.STATE, next_version, in_force=version
        )
        self.attribute = attribute.name
        self.has_added_fields = bool(self._comparison.added) and has_added_fields(attribute.hint)
        self._rounding = self._comparison.rounded.get(None)
        """The difference to report if the current field has become a `float` that would round its value, or None."""
        self._omitted = _former_defaults(former, self._comparison.former_defaults)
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
        if not self.is_agreed:
            for name, default in self._omitted.get(record, {}).items():
                values.setdefault(name, default)
        for name, since in record.removed:
            if since <= self._version:
                values.pop(name, None)
        dropped = self._comparison.dropped.get(record, {})
        outer_rounding = self._rounding
        for field in record.fields:
            if field.name not in values:
                continue
            if field.name in dropped:
                self._check_dropped(field, values.pop(field.name), dropped[field.name])
            else:
                self._rounding = self._comparison.rounded.get(field)
                values[field.name] = self.rewrite(field.kind, values[field.name])
        self._rounding = outer_rounding
        return values

    def _check_dropped(self, field: Field, value: bytes, loss: Difference | None) -> None:
        """Refuse to drop a field whose stored value is not its default.

        loss: the difference to report, or None if the field's data may be discarded.
        """
        if loss is None or self.is_later:
            return
        if not (is_default(field, value) or are_equal(value, field.default)):
            self._refuse(loss)


def _former_defaults(former: Schema, changed: Mapping[Record, set[Field]]) -> dict[Record, dict[str, bytes]]:
    """Return the former defaults, in stored form, that records must get for the fields that they omit.

    changed: the fields whose default has changed or is gone, by former record.
    """
    to_stored = ToStored(former).rewrite
    defaults: dict[Record, dict[str, bytes]] = {}
    for record in former.records:
        # If any default has changed, fill in all records that omit their defaults. Such a record may itself be a
        # default, whose encoding would not show the change.
        if record in changed or (changed and record.omits_defaults):
            needs_all = record.omits_defaults or record.in_order
            defaults[record] = {
                field.name: to_stored(field.kind, field.default)
                for field in record.fields
                if field.default and (needs_all or field in changed[record])
            }
    return defaults


def _is_rounded(number: int) -> bool:
    return exceeds_floats(number) or float(number) != number
