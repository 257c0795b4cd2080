"""What one release may add to another without a mark, where commands run once (docs/design/schemas.md#additions)."""

from __future__ import annotations

from collections.abc import Iterator
from functools import reduce
from typing import Final

from msgspec.structs import replace

from .catalog import Catalog, ValueType
from .compatibility import SchemaComparison, Use
from .conflicts import Conflict
from .schema import Compound, Field, Record, Schema
from .translation import Rewriter, is_default

LEASES: Final = "leases"
"""The name of the object that contains all leases of a state machine."""


def parts_of_queue(name: str) -> list[str]:
    """The names of the objects that a queue consists of."""
    return [name + end for end in ("", ".dead_letters", ".claims", ".(delays)", ".(endings)", ".(set aside)")]


def queues_in(catalog: Catalog) -> list[str]:
    return [name for name, each in catalog.objects.items() if each.values and each.values[-1].is_compared]


def addable_objects(catalog: Catalog) -> set[str]:
    """The objects that a node can keep without their code."""
    classes = (name for name, each in catalog.objects.items() if each.is_transactional)
    return {LEASES, *classes}.union(*map(parts_of_queue, queues_in(catalog)))


def _further_fields(
    narrow: Schema, wide: Schema, *, is_stored: bool
) -> Iterator[tuple[int, int, list[Field]]]:
    """The indexes of each pair of records in which the second adds fields with defaults, and those fields.

    is_stored: the narrow type must read the bytes of the wide one, and keep different keys apart. Calls are converted instead.
    """
    for old, new in sorted(SchemaComparison(narrow, wide, Use.STATE).compared):
        before, now = narrow.records[old], wide.records[new]
        names = {each.name for each in before.fields}
        further = [each for each in now.fields if each.name not in names]
        kept = len(names) - len(names & dict(now.removed).keys())
        if now.in_order:  # Its fields may be renamed, but not moved.
            further = [each for each in further if each in now.fields[len(names) :]]
        if len(now.fields) - len(further) != kept:
            continue
        if not (is_stored and (before.is_closed or old in narrow.hashed_records)):
            yield old, new, [each for each in further if not each.is_needed_from(None)]


def with_further_fields(narrow: Schema, wide: Schema) -> Schema:
    """A stored type with the fields that another adds, but without its other changes, such as new members of enums."""
    pairs = list(_further_fields(narrow, wide, is_stored=True))
    formers = [old for old, _, _ in pairs]
    added = {old: fields for old, _, fields in pairs if fields and formers.count(old) == 1}
    return narrow.with_fields(added, wide) if added else narrow


def has_other_classes(stored: Schema, own: Schema) -> bool:
    """Whether a type adds fields to a stored one, or splits, merges, closes or opens its classes."""
    found = SchemaComparison(stored, own, Use.STATE)
    return bool(
        found.added
        or any(len(set(side)) < len(side) for side in zip(*found.compared, strict=True))
        or any(stored.records[old].is_closed != own.records[new].is_closed for old, new in found.compared)
    )


class _CutDefaults(Rewriter):
    """A default that is a record stays the same if it gains a field with that field's default.

    cut: the records of the schema without their additions.
    """

    def __init__(self, schema: Schema, cut: list[Record]) -> None:
        self._cut: Final = {id(wide): each for wide, each in zip(schema.records, cut, strict=True)}
        super().__init__(schema)

    def _selects(self, kind: Record | Compound | str) -> bool:
        return isinstance(kind, Record) and self._cut[id(kind)] != kind

    def _edit(self, record: Record, values: dict[str, bytes]) -> dict[str, bytes]:
        for field in record.fields:
            if (key := field.name if record.in_order else field.key or field.name) not in values:
                continue
            if field in self._cut[id(record)].fields:
                values[key] = self.rewrite(field.kind, values[key])
            elif is_default(field, values[key]):
                del values[key]
        return values

    def of(self, record: Record) -> Record:
        fields = (
            replace(each, default=each.default and self.rewrite(each.kind, each.default))
            for each in record.fields
        )
        return replace(record, fields=tuple(fields))


class Surplus:
    """What one catalog has beyond another in the version in force, apart from attributes.

    names: such as "Coupons", "Ledger.annotate", "Ledger.pay.tip" and "Mail.copy".
    rest: the catalog without them, which `Upgrade` can compare by the rules for marks.
    """

    def __init__(self, wide: Catalog, narrow: Catalog, version: int) -> None:
        self._version: Final = version
        self.names: Final[set[str]] = set()
        addable, queues = addable_objects(wide), queues_in(wide)
        new = {name for name in addable if name not in narrow.objects}
        commands, objects = dict(wide.commands), dict(wide.objects)
        for name, command in wide.commands.items():
            owner, other = name.rpartition(".")[0], narrow.commands.get(name)
            if owner not in addable or 0 < command.removed <= version:
                continue
            if owner in new or owner == LEASES:
                del commands[name]
            elif command.is_builtin or not command.exists_in(version):
                continue
            elif other is None:
                del commands[name]
                self.names.add(name)
            else:
                commands[name] = replace(command, schema=self._cut(command.schema, other.schema, self.names))
        for name, types in wide.objects.items():
            known = narrow.objects.get(name)
            is_same_kind = known is not None and known.is_transactional == types.is_transactional
            if not is_same_kind and (types.is_transactional or name in queues):
                self.names.add(name)
            if known is not None and known.values:
                # A field that stored values may have is no addition.
                stored = reduce(
                    with_further_fields, (each.schema for each in (known.values[-1], *known.unlogged))
                )
                values = (self._cut_values(each, stored, each is types.values[-1]) for each in types.values)
                objects[name] = replace(types, values=tuple(values))
        self.rest: Final = replace(wide, commands=commands, objects=objects)

    def _cut_values(self, wide: ValueType, narrow: Schema, is_current: bool) -> ValueType:
        """Only the leader encodes a job, so replicas need not get the same bytes."""
        if wide.is_set:
            return wide
        schema = self._cut(wide.schema, narrow, self.names if is_current else set(), is_stored=True)
        return replace(wide, schema=schema, is_compared=False)

    def _cut(self, wide: Schema, narrow: Schema, names: set[str], *, is_stored: bool = False) -> Schema:
        records = list(wide.records)
        for old, new, fields in _further_fields(narrow, wide, is_stored=is_stored):
            record, removed = records[new], dict(narrow.records[old].removed)
            cut = [each for each in fields if each.since <= self._version]
            names.update(f"{record.label}.{each.name}" for each in cut if each.name not in removed)
            records[new] = replace(record, fields=tuple(each for each in record.fields if each not in cut))
        return Schema(wide.kind, tuple(map(_CutDefaults(wide, records).of, records)))


def shared_parts(former: Catalog, now: Catalog, version: int) -> tuple[Catalog, Catalog]:
    """Both catalogs, each without what the other lacks."""
    return Surplus(former, now, version).rest, Surplus(now, former, version).rest


def _types_in(catalog: Catalog) -> dict[str, Schema]:
    found = {name: each.schema for name, each in catalog.commands.items() if not each.is_builtin}
    for owner, types in catalog.objects.items():
        found.update((f"{owner}.{name}", each) for name, each in types.attributes.items())
        found.update((owner, each.schema) for each in types.values)
    return found


def replaced_additions(logged: Catalog, own: Catalog) -> Iterator[Conflict]:
    """Another name in a position is usually a rename. But in that of an addition it may be another addition, after going back."""
    if logged.required is None or not own.needs_marks:
        return
    required, types = _types_in(logged.required), _types_in(own)
    for name, schema in _types_in(logged).items():
        if types.get(name, schema) == schema:
            continue
        first = required.get(name, Schema("any"))
        counts = {
            new: len(first.records[old].fields)
            for old, new in SchemaComparison(first, schema, Use.STATE).compared
        }
        for old, new in sorted(SchemaComparison(schema, types[name], Use.STATE).compared):
            before, now, start = schema.records[old], types[name].records[new], counts.get(old, 0)
            for added, field in zip(before.fields[start:], now.fields[start:], strict=False):
                if now.in_order and added.optional and added.name != field.name:
                    yield Conflict(
                        f"{now.label} has `{field.attribute}` in the position of `{added.name}`, which another release has "
                        f"added: keep both, or declare a rename with renamed={ {field.attribute: added.name} }"
                    )


def reused_parts(first: Catalog, own: Catalog) -> Iterator[Conflict]:
    """The removed parts of ready-made objects that a release would use again. first: the catalog that began the version."""
    if not own.needs_marks or own.version < first.version:
        return
    # A member whose leases are removed cannot execute the commands of a new queue.
    ended = first.withdrawn.get(LEASES, 0) if LEASES in own.objects.keys() - first.objects.keys() else 0
    if ended and (own.version == first.version or own.baseline < ended):
        yield Conflict(
            "the last queue or lock was removed, and the leases with it: delete its code, add "
            f"Baseline({first.version}) to objects=, and write Since({first.version + 1}, ...) around the new one"
        )
    # Nothing rewrites jobs and the values of a `Dict`, so not even a later version frees their fields.
    for owner in sorted(first.objects.keys() & own.objects.keys()):
        stored = first.objects[owner].values
        for now in own.objects[owner].values if stored else ():
            added = {field for _, field in _new_fields(stored[-1].schema, now.schema)}
            for former, field in (
                new for each in stored if added for new in _new_fields(each.schema, now.schema)
            ):
                if field in added and any(
                    former.in_order or name == field.name for name, _ in former.removed
                ):
                    yield Conflict(
                        f"the values of {owner!r}: `{field.name}` replaces a removed field, which stored values still "
                        "contain: leave it out, or copy the values to an object with another name"
                    )


def _new_fields(former: Schema, now: Schema) -> Iterator[tuple[Record, Field]]:
    """Each field that only the second type has, with the record that lacks it."""
    for old, new in sorted(SchemaComparison(former, now, Use.STATE).compared):
        before, record = former.records[old], now.records[new]
        names = {each.name for each in before.fields}
        further = record.fields[len(names) :] if record.in_order else record.fields
        yield from ((before, each) for each in further if each.name not in names)
