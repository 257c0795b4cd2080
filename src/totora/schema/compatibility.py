"""Compares two schemas: do values that were stored with the former one keep their meaning with the new one?

A version may be corrected until it comes into force. So a handshake has digests for the last six versions that changed
commands, each with its number, and one digest of the stored types.

Earlier releases ignore the stored schemas (the `Catalog`) in `IDENTITY`, a backup or a snapshot, and do not join a log
that has them. 0.2.0 compares the first encoding of each command, which is stored beside the catalog. 0.1.0 compares a
hash of msgspec's JSON schema. So a data directory keeps that hash permanently. If Python computes another one, the
directory opens if all its data can be decoded.
"""

import enum
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

import msgspec

from ..class_names import encoded_as
from .conflicts import Conflict, Missing
from .defaults import are_equal, format_default
from .record_pairs import RecordPair, field_pairs, new_fields
from .renames import probable_renames
from .schema import Compound, Constant, Field, Kind, Record, Schema, members_of
from .translation import ToStored


class Use(enum.Enum):
    """What the values of a type are used for. This decides which changes are safe."""

    ENTRIES = enum.auto()
    """The values are log entries, which the programs of both versions must decode to the same thing."""
    MEMBERS = enum.auto()
    """The values are compared by their encodings, like the members of a set, so the order of fields counts too."""
    VALUES = enum.auto()
    """The values are stored as bytes and decoded when they are read, so the new type must accept all former ones."""
    STATE = enum.auto()
    """The values are in a snapshot, which is decoded at once.

    A narrower type is safe, because a value that it excludes is an error.
    """
    DECODED = enum.auto()
    """The comparison asks only whether the second type can decode every value of the first."""
    RESTORED = enum.auto()
    """The comparison asks only whether the second type can restore a saved state of the first.

    Such values leave out no default, and may have unknown fields.

    A field whose removal is declared does not count, because no snapshot lacks it until that version is in force.
    """


@encoded_as(
    "totora.schema.compatibility:Difference",
    "totora.wire.types.compatibility:Difference",
    "totora.wire.schema:Difference",
)
class Difference(Exception):
    """A change that stored values do not allow.

    path: the field, such as "order.sku"; "" for the type itself.
    change: what happened to it.
    remedy: the declaration or edit that allows it, or None if there is none.
    missing: the declarations that the remedy names.
    """

    def __init__(self, path: str, change: str, remedy: str | None = None, *missing: Missing) -> None:
        super().__init__(f"`{path}` {change}" if path else f"the type {change}")
        self.path: Final = path
        self.change: Final = change
        self.remedy: Final = remedy
        self.missing: Final = missing

    def conflict(self, name: str, remedy: str) -> Conflict:
        """Turn this difference into a `Conflict` with a message for the user.

        name: the command or other thing that has this type.
        remedy: the advice to give if the difference has none of its own.
        """
        return Conflict(": ".join(filter(None, (name, str(self), self.remedy or remedy))), self.missing)


def difference(former: Schema, now: Schema) -> Difference | None:
    """Return the first difference between two types of entries, or None if their values have the same encoding and
    meaning.
    """
    return SchemaComparison(former, now, Use.ENTRIES).conflict


def paired_fields(former: Schema, now: Schema) -> Iterator[tuple[Record, Field, Field]]:
    """Yield (new record, former field, new field) for each former field that the new type reads, whatever its type."""
    same = ((index, index) for index in range(len(now.records)))
    for old, new in same if former == now else sorted(SchemaComparison(former, now, Use.STATE).compared):
        record = now.records[new]
        pairs = field_pairs(former.records[old], record)
        yield from ((record, one, other) for one, other in pairs if one is not None and other is not None)


class SchemaComparison:
    """Compares a former schema with a new one, and collects the changes that matter for stored values.

    next_version: the version to suggest in declarations.
    baseline: declarations of additions up to this version may be left out.
    in_force: the version in force. None stands for the one before `next_version`.
    are_calls_converted: the types are those of calls that a leader converts, so a remedy may be to declare a removal.

    compared: the indexes of each former record and the one that replaces it. It is empty if the types are equal.
    conflicts: the changes that are not allowed. Whether the following are allowed depends on the data:
    added: the paths of new fields.
    defaults: changed defaults, by path.
    former_defaults: the fields whose default has changed or is gone, by former record.
    dropped: fields of the state that no longer exist, by former record and name, each with the difference to
        report if it has data, or None if its data may be discarded.
    lost: members of enums in the state that no longer exist, by former enum.
    rounded: changes from int to float, which round large numbers, by former field, or by None outside of records.
    """

    def __init__(
        self,
        former: Schema,
        now: Schema,
        use: Use,
        next_version: int = 2,
        baseline: int = 1,
        *,
        in_force: int | None = None,
        are_calls_converted: bool = False,
    ) -> None:
        self._former = former
        self._now = now
        self._use = use
        self._next_version = next_version
        self._baseline = baseline
        self._in_force = next_version - 1 if in_force is None else in_force
        self._are_calls_converted = are_calls_converted
        self._is_exact = use in (Use.ENTRIES, Use.MEMBERS)
        self.compared: Final[set[tuple[int, int]]] = set()
        self.added: Final[set[str]] = set()
        self.defaults: Final[dict[str, Difference]] = {}
        self.former_defaults: Final[dict[Record, set[Field]]] = {}
        self.dropped: Final[dict[Record, dict[str, Difference | None]]] = {}
        self.lost: Final[dict[Kind, dict[Constant, Difference]]] = {}
        self.rounded: Final[dict[Field | None, Difference]] = {}
        self._fields: dict[str, Field] = {}
        self._kept: dict[Record, set[str]] = {}
        self.conflicts: Final[list[Difference]] = []
        if former != now:
            self._record_conflict(partial(self._require, former.kind, now.kind, ""))
        for record, fields in self.dropped.items():
            for name in self._kept[record] & fields.keys():
                change = f"was removed from only some of the classes that replace {record.label}"
                self.conflicts.append(Difference(name, change, "remove it in a later release"))

    @property
    def conflict(self) -> Difference | None:
        """The first change that is not allowed."""
        return self.conflicts[0] if self.conflicts else None

    @property
    def record_pairs(self) -> list[RecordPair]:
        """Each former record that was compared, together with the new record that replaces it."""
        return [
            RecordPair(
                self._former.records[old],
                self._now.records[new],
                old,
                new,
                was_hashed=old in self._former.hashed_records,
                is_hashed=new in self._now.hashed_records,
            )
            for old, new in sorted(self.compared)
        ]

    @property
    def undeclared_drops(self) -> list[Difference]:
        """The differences for those removed fields whose data no declaration allows to be discarded."""
        return [loss for fields in self.dropped.values() for loss in fields.values() if loss is not None]

    def _record_conflict(self, check: Callable[[], None]) -> None:
        """Keep the Difference that a check raises, so that the comparison continues with the next field."""
        try:
            check()
        except Difference as found:
            self.conflicts.append(found)

    # -- types

    def _require(self, former: Kind, now: Kind, path: str) -> None:
        if not self._fits(former, now, path):
            raise self._changed(former, now, path)

    def _changed(
        self, former: Kind, now: Kind, path: str, remedy: str | None = None, *missing: Missing
    ) -> Difference:
        change = f"was {self._former.format(former)} and is now {self._now.format(now)}"
        return Difference(path, change, remedy, *missing)

    def _fits(self, former: Kind, now: Kind, path: str) -> bool:
        """Whether the new type may replace the former one. Some changes within an enum raise a Difference instead."""
        if not self._is_exact and (former in ("any", "custom") or now == "any"):
            return self._untyped_fits(former, now)
        successors = [self._successor(old, members_of(now)) for old in members_of(former)]
        for old, new in zip(members_of(former), successors, strict=True):
            if new is not None and not self._member_fits(old, new, path):
                return False
        added = [new for new in members_of(now) if new not in successors]
        if None in successors:
            # The type of a saved state may lose a member of a union. If it also gains one, it counts as a different
            # type.
            return self._use is Use.STATE and not added
        return self._use is not Use.ENTRIES or self._may_add_members(former, now, added, path)

    def _untyped_fits(self, former: Kind, now: Kind) -> bool:
        """Whether the new type may replace the former one, if one of them is "any" or the former is "custom"."""
        if former == "custom":
            return True
        is_narrowed = self._use is Use.STATE and _is_plain(now) and not _rounds(now)
        return _is_plain(former) and (now == "any" or is_narrowed)

    def _may_add_members(self, former: Kind, now: Kind, added: list[Kind], path: str) -> bool:
        """Report each record that was added to a union of entries without `@evolved(since=...)` as a conflict.

        Returns False if a new member is no record, because only records can have that declaration.
        """
        labels = [self._now.records[new].label for new in added if isinstance(new, int)]
        for label in labels:
            remedy = f"write @evolved(since={self._next_version}) above {label}"
            self.conflicts.append(self._changed(former, now, path, remedy, Missing("type", label, "since")))
        return len(labels) == len(added)

    def _successor(self, former: Kind, members: tuple[Kind, ...]) -> Kind | None:
        """Return the member of a union that decodes the values of a former type."""
        wanted = _category(self._former, former)
        alike = [new for new in members if _category(self._now, new) == wanted]
        if alike and isinstance(former, Compound):
            # A union may have several literals or enums. The one with the most similar values decodes them.
            return min(alike, key=lambda new: len(set(former.values) ^ set(_compound(new).values)))
        return alike[0] if alike else next(self._other_successors(former, members), None)

    def _other_successors(self, former: Kind, members: tuple[Kind, ...]) -> Iterator[Kind]:
        """Yield the union members of another kind that may replace a former type, such as float for int, best first."""
        if _category(self._former, former) == "int" and not self._is_exact:
            yield from (new for new in members if _category(self._now, new) == "float")
        if self._use is not Use.ENTRIES:
            yield from (new for new in members if _is_literal_of(former, new))
        if self._use is Use.STATE:
            yield from (new for new in members if _is_literal_of(new, former))

    def _member_fits(self, former: Kind, now: Kind, path: str) -> bool:
        if isinstance(former, int) and isinstance(now, int):
            if (former, now) not in self.compared:
                self.compared.add((former, now))
                self._compare_records(self._former.records[former], self._now.records[now], path)
            return True
        old, new = _compound(former), _compound(now)
        if "values" in (old.kind, new.kind):
            return old.kind != new.kind or self._constants_fit(old, new, path)
        if old.kind != new.kind:
            self.rounded[self._fields.get(path)] = self._changed(
                former, now, path, "large numbers would be rounded, so write int | float"
            )
        if len(old.of) != len(new.of) or not self._limits_fit(old.limits, new.limits):
            return False
        return all(self._fits(inner, other, path) for inner, other in zip(old.of, new.of, strict=True))

    def _limits_fit(self, former: tuple[str, ...], now: tuple[str, ...]) -> bool:
        if self._use is Use.ENTRIES:
            return former == now
        return self._use is Use.STATE or all(any(_implies(old, new) for old in former) for new in now)

    def _constants_fit(self, former: Compound, now: Compound, path: str) -> bool:
        self._compare_kept_constants(former, now, path)
        lost = list(_lost_constants(former, now, path))
        for constant, found in lost:
            if self._use is Use.STATE:
                self.lost.setdefault(former, {})[constant] = found
            else:
                self.conflicts.append(found)
        if not set(former.values) <= set(now.values):
            # A removed enum member was reported as a conflict above, so the type is not reported a second time.
            return self._use is Use.STATE or bool(lost)
        if self._use is Use.ENTRIES and former.values != now.values:
            self.conflicts.append(self._unmarked_constants(former, now, path))
        return True

    def _compare_kept_constants(self, former: Compound, now: Compound, path: str) -> None:
        before = {constant.name: constant for constant in former.constants}
        for constant in now.constants:
            old = before.get(constant.name)
            if old is None:
                continue
            name = f"{now.label}.{constant.name}"
            if old.value != constant.value:
                change = f"has {name}, which was {old.value} and is now {constant.value}"
                raise Difference(path, change, "keep its value, and add new members at the end")
            if self._use is Use.ENTRIES:
                self._compare_since(old.since, constant.since, name)

    def _unmarked_constants(self, former: Compound, now: Compound, path: str) -> Difference:
        added = {each.name: self._next_version for each in now.constants if each.value not in former.values}
        if not added:
            remedy = (
                "replace the Literal by an enum with the same values, and declare new members with @evolved"
            )
            return self._changed(former, now, path, remedy)
        missing = (Missing("type", now.label, "added", name) for name in added)
        return self._changed(former, now, path, f"write @evolved(added={added}) above {now.label}", *missing)

    def _compare_since(self, former: int, now: int, path: str) -> None:
        if max(former, self._baseline) != max(now, self._baseline):
            raise Difference(path, f"exists since version {former}", "leave its declaration as it was")

    # -- records

    def _compare_records(self, former: Record, now: Record, path: str) -> None:
        if self._use in (Use.DECODED, Use.RESTORED):
            self._compare_decoding(former, now, path)
            return
        # Encoded values lack the fields that have their defaults if the writer's class omits defaults.
        # For log entries the new program is a writer too, because members with the former one decode its entries.
        omits_defaults = former.omits_defaults or (now.omits_defaults and self._use is Use.ENTRIES)
        kept = self._kept.setdefault(former, set())
        gone = list[Field]()
        for old, new in field_pairs(former, now):
            if old is not None and new is not None:
                kept.add(old.name)
                self._record_conflict(
                    partial(self._compare_fields, former, old, new, _joined(path, new), omits_defaults)
                )
            elif old is not None:
                gone.append(old)
        # Schemas of totora 0.2.0 have no class names, and their nested records may have the field names of other
        # records. So those names are not compared.
        if former.label or former.tag is not None or former is self._former.root:
            self._record_conflict(partial(self._compare_names, former, now, path))
        self._compare_unpaired(former, now, gone, path)

    def _compare_unpaired(self, former: Record, now: Record, gone: list[Field], path: str) -> None:
        """Check the fields that were removed from a record or added to it, including those that look renamed."""
        added = new_fields(former, now)
        unmarked = [new for new in added if new.since == 1]
        undeclared = [old for old in gone if not self._may_drop(now, old)]
        renamed = probable_renames(undeclared, unmarked, self._have_same_type, self._have_same_category)
        for old in gone:
            self._record_conflict(partial(self._removed, former, now, old, unmarked, renamed.get(old), path))
        for old, new in renamed.items():
            self._record_conflict(partial(self._require, old.kind, new.kind, _joined(path, new)))
        for new in added:
            if new not in renamed.values():
                self._record_conflict(partial(self._added, former, now, new, _joined(path, new)))

    def _have_same_type(self, former: Field, now: Field) -> bool:
        return self._former.format(former.kind) == self._now.format(now.kind)

    def _have_same_category(self, former: Field, now: Field) -> bool:
        return _category(self._former, former.kind) == _category(self._now, now.kind)

    def _compare_decoding(self, writer: Record, reader: Record, path: str) -> None:
        is_saved = self._use is Use.RESTORED
        for written, read in field_pairs(writer, reader):
            if read is None:
                if written is not None and reader.is_closed and not is_saved:
                    self.conflicts.append(Difference(_joined(path, written), "is unknown"))
                continue
            if written is None:
                may_lack = not (is_saved and read.name in dict(writer.removed))
            else:
                self._record_conflict(partial(self._require, written.kind, read.kind, _joined(path, read)))
                is_omitted = written.default is None or (writer.omits_defaults and not is_saved)
                may_lack = written.optional and is_omitted
            if may_lack and read.is_needed_from(written):
                self.conflicts.append(Difference(_joined(path, read), "is missing"))

    def _compare_names(self, former: Record, now: Record, path: str) -> None:
        """Check that each attribute name that both records have still refers to the same stored field."""
        before = {field.attribute or field.name: (at, field) for at, field in enumerate(former.fields)}
        for position, field in enumerate(now.fields):
            at, old = before.get(field.attribute or field.name, (position, field))
            if now.in_order and at != position:
                change = f"was at position {at + 1} and is now at position {position + 1}"
                raise Difference(
                    _joined(path, field), change, "restore the order, and add new ones at the end"
                )
            if not now.in_order and old.attribute and old.name != field.name:
                remedy = f"write @evolved(renamed={ {field.attribute: old.name} }) above {now.label}"
                missing = Missing("type", now.label, "renamed", field.attribute, old.name)
                self.conflicts.append(
                    Difference(_joined(path, field), f"is stored as {old.name!r}", remedy, missing)
                )
        self._compare_order(former, now, path)

    def _compare_order(self, former: Record, now: Record, path: str) -> None:
        names = [field.name for field in former.fields]
        # Only the last fields of an array can be removed, or later ones would read their data.
        if now.in_order and (reused := dict(now.removed).keys() & names[: len(now.fields)]):
            raise Difference(path, f"has another field at the position of `{min(reused)}`", "keep that field")
        if self._use is not Use.MEMBERS:
            return
        order = [names.index(field.name) for field in now.fields if field.name in names]
        if order != sorted(order) or former.omits_defaults != now.omits_defaults:
            raise Difference(
                path, "encodes its fields in another way", "restore their order and omit_defaults"
            )

    def _compare_fields(
        self, record: Record, former: Field, now: Field, path: str, omits_defaults: bool
    ) -> None:
        may_be_missing = self._may_be_missing(former, omits_defaults)
        must_stay_optional = self._is_exact or (may_be_missing and self._use is Use.VALUES)
        if former.optional != now.optional and must_stay_optional:
            old, new = ("optional" if field.optional else "required" for field in (former, now))
            raise Difference(path, f"was {old} and is now {new}")
        self._fields[path] = former
        self._require(former.kind, now.kind, path)
        if self._is_exact:
            self._compare_since(former.since, now.since, path)
        if not self._same_default(former, now):
            self._changed_default(record, former, now, path, may_be_missing)

    def _may_be_missing(self, field: Field, omits_defaults: bool) -> bool:
        """Whether stored values of the former type may leave out this field."""
        # A stored value may be older than the field, and so lack it. That cannot happen in a snapshot, which is written
        # again as a whole.
        may_be_older = field.since > 1 and self._use is not Use.STATE
        return field.optional and (omits_defaults or field.default is None or may_be_older)

    def _changed_default(
        self, record: Record, former: Field, now: Field, path: str, may_be_missing: bool
    ) -> None:
        if former.default:
            self.former_defaults.setdefault(record, set()).add(former)
        # Schemas of totora 0.2.0 have neither class names (`label`) nor defaults, so there is nothing to compare.
        if not (record.label and former.optional and now.optional):
            return
        change = f"had the default {format_default(former.default)} and now has {format_default(now.default)}"
        self.defaults[path] = Difference(
            path, change, "write the former one as a constant, because stored values leave this field out"
        )
        # A snapshot records the defaults of the program that wrote it, and a restore fills those in.
        is_filled_in = self._use is Use.STATE and bool(former.default)
        if may_be_missing and not is_filled_in:
            raise self.defaults[path]

    def _same_default(self, former: Field, now: Field) -> bool:
        if not former.default or not now.default or former.default == now.default:
            return former.default == now.default
        old = ToStored(self._former, 1).rewrite(former.kind, former.default)
        return are_equal(old, ToStored(self._now, 1).rewrite(now.kind, now.default))

    def _may_drop(self, now: Record, field: Field) -> bool:
        is_declared = field.name in dict(now.removed) or (
            self._use is Use.STATE and field.since > self._in_force
        )
        return is_declared and not self._is_exact

    def _allows_removal(self, now: Record, field: Field) -> bool:
        """Whether `removed=` would allow a record to lose this field."""
        if not self._is_exact:
            return True
        is_declared = field.name in dict(now.removed)
        # The previous release must be able to read the calls of the new one, so the field needs a constant default.
        return self._are_calls_converted and not (now.is_call or is_declared or field.is_needed_from(None))

    def _removed(
        self,
        former: Record,
        now: Record,
        field: Field,
        unmarked: list[Field],
        successor: Field | None,
        path: str,
    ) -> None:
        """Handle a field that the new record lacks: note it in `dropped`, or raise a Difference with the remedy.

        unmarked: the new fields that are not declared with `added=`.
        successor: the one of them to which this field was probably renamed.
        """
        if self._may_drop(now, field):
            self.dropped.setdefault(former, {})[field.name] = None
            return
        remedies = list[str]()
        missing = list[Missing]()
        if successor is not None:
            remedies.append(f"renamed={ {successor.attribute: field.name} }")
            missing.append(Missing("type", now.label, "renamed", successor.attribute, field.name))
        if self._allows_removal(now, field):
            remedies.append(f"removed={ {field.name: self._next_version} }")
            missing.append(Missing("type", now.label, "removed", field.name))
        choices = " or ".join(f"@evolved({remedy})" for remedy in remedies)
        remedy = f"write {choices} above {now.label}" if choices else None
        found = Difference(_joined(path, field), "was removed", remedy, *missing[:1])
        # Refuse to drop a removed field's data if there is a new field without `added=`, which may be the same field
        # under another name, whatever its type.
        if self._use is not Use.STATE or unmarked:
            raise found
        self.dropped.setdefault(former, {})[field.name] = found

    def _added(self, former: Record, now: Record, field: Field, path: str) -> None:
        self.added.add(path)
        if (
            self._use is Use.VALUES
            and former.removed
            and (now.in_order or field.name in dict(former.removed))
        ):
            raise Difference(path, "replaces a removed field, which stored values still contain")
        is_constant = not field.is_needed_from(None)
        if is_constant and (not self._is_exact or (self._use is Use.MEMBERS and field.since > 1)):
            return
        added = f"added={ {field.attribute: self._next_version} }"
        steps = [] if is_constant else ["give it a constant default"]
        missing = list[Missing]()
        if self._is_exact:
            is_call = now.is_call
            steps.append(
                f"write @command({added})" if is_call else f"write @evolved({added}) above {now.label}"
            )
            missing.append(Missing("command" if is_call else "type", now.label, "added", field.attribute))
        elif self._use is Use.STATE:
            steps.append(f"set other values in a @migration({self._next_version})")
        raise Difference(path, "is new", ", and ".join(steps), *missing)


def _lost_constants(former: Compound, now: Compound, path: str) -> Iterator[tuple[Constant, Difference]]:
    """Yield the members of an enum that were removed, or whose number has another name now."""
    names = {each.name for each in now.constants}
    kept = {each.value for each in former.constants if each.name in names}
    successors = {each.value: each.name for each in now.constants}
    for constant in former.constants:
        value, change = constant.value, f"no longer has {former.label}.{constant.name}"
        if value in kept or constant.bits.bit_count() > 1:  # A combination of flags needs no name.
            continue
        if value not in now.values:
            yield constant, Difference(path, change, "keep that member while it is stored")
        elif value in successors and not value.startswith('"'):
            renamed = f"@evolved(renamed={ {successors[value]: constant.name} })"
            missing = Missing("type", now.label, "renamed", successors[value], constant.name)
            remedy = f"keep that member, or write {renamed} above {now.label}"
            yield constant, Difference(path, change, remedy, missing)


def _joined(path: str, field: Field) -> str:
    name = field.attribute or field.name
    return f"{path}.{name}" if path else name


def _compound(kind: Kind) -> Compound:
    return kind if isinstance(kind, Compound) else Compound(str(kind))


def _category(schema: Schema, kind: Kind) -> object:
    """Return the key that distinguishes a type from the other members of a union: its kind, or a record's tag."""
    if isinstance(kind, int):
        record = schema.records[kind]
        return record.in_order, record.tag_field, record.tag
    return _compound(kind).kind


_PLAIN: Final = frozenset(("any", "None", "bool", "int", "float", "str", "bytes", "list", "dict", "union"))


def _is_plain(kind: Kind) -> bool:
    """Whether values of this type are decoded to the same thing without a type."""
    return _compound(kind).kind in _PLAIN and all(map(_is_plain, _compound(kind).of))


def _rounds(kind: Kind) -> bool:
    """Whether decoding turns integers into floats anywhere in this type."""
    members = list(map(_compound, members_of(kind)))
    numbers = {each.kind for each in members} & {"int", "float"}
    return numbers == {"float"} or any(_rounds(inner) for each in members for inner in each.of)


def _is_literal_of(literal: Kind, kind: Kind) -> bool:
    """Whether the first type is a Literal, and the second the type of all its values."""
    found = {type(msgspec.json.decode(value)).__name__ for value in _compound(literal).values}
    return found == {kind} and not _compound(literal).constants


def _implies(former: str, now: str) -> bool:
    """Whether all values within the former constraint, such as "le 5", are within the new one."""
    (name, old), (other, new) = former.split(" ", 1), now.split(" ", 1)
    if name == other and name in ("gt", "ge", "min_length"):
        return float(new) <= float(old)
    if name == other and name in ("lt", "le", "max_length"):
        return float(new) >= float(old)
    return former == now
