"""`PreviousRelease`: what the release of the version in force can read, while this program has a later version.

Commands, imports, the status and `check_upgrade` all ask here (docs/appendix/design/stored-types.md#until-a-version-is-in-force).

If every node executes a command, a refusal must not depend on what a node has run before. So only marks such as
`added=` can cause it. A plain class cannot refuse anything, and the values of a `Dict` count as unchecked. In
these cases the status says that going back is not possible. The node records that in `IDENTITY` before the program
runs, and keeps it while the version is in force, because the values outlast the program.

The status promises only what it can prove. So it also says that going back is not possible:

* after a release for which it has said so, until the version in force changes. A correction does not remove the values
  that this release may have stored.
* if a member has never run the previous release with totora 0.5.0 or later, for example because it has joined during
  the hold.
* if the initial value of an attribute has a marked enum member or class.
* if a transactional class can store such an addition under the rules of totora 0.4.0, which do not refuse it.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, Final

from msgspec.structs import replace

from ...errors import VersionTooNew
from ...rules import Rule
from ...schema.catalog import UNKNOWN_CODE, VALUES, ObjectTypes, Release
from ...schema.compatibility import Difference, SchemaComparison, Use, paired_fields
from ...schema.fitting import Fitting, Unfit, unreadable_additions
from ...schema.schema import Schema
from ...schema.translation import ToStored
from ...version_numbers import program_of
from ..declaring.events import event_schema
from ..declaring.metadata import lifetime_of, object_name
from ..declaring.replicated import Replicated
from ..declaring.tables.store import stores_of
from ..snapshots.agreed_values import described
from ..snapshots.headers import MARKER
from ..store.changes import Agreed, Change, EventEmitted, Name
from ..transactions.draft import Draft, Encoded
from ..values.attributes import read_part, state_of


class PreviousRelease:
    """Compares the stored types of a program with those of an earlier version. Its methods take the version in force.

    latest: the version of this program.
    saves_since: the last version that removed an attribute or a field. Before it, this program writes no snapshots.
    releases: the last program of each version that has run on the data. Going back is promised only if they prove that
        it is possible.
    """

    def __init__(
        self,
        objects: Mapping[str, Replicated],
        types: Mapping[str, ObjectTypes],
        latest: int,
        saves_since: int,
    ) -> None:
        self._objects = objects
        self._types = types
        self._saves_since = saves_since
        self.latest: Final = latest
        self.releases: Mapping[int, Release] = {}
        self._fittings: Final[dict[tuple[Name, int], Fitting | None]] = {}
        self._watched: Final[dict[int, dict[Name, Fitting]]] = {}
        self._found: Final[dict[int, str]] = {}
        self._conditions: Final[dict[int, str | None]] = {}
        self._compared: tuple[object, str | None] = None, None

    def type_of(self, place: Name, version: int, agreed: Mapping[Name, Agreed]) -> Schema | None:
        """Return the type that a new value of a stored name must fit, so that the previous release can read it.

        Returns None if this program's version is in force, or if only declarations such as `added=` say what the value
        must leave out.
        """
        if version >= self.latest:
            return None
        if place in agreed and place[1] != VALUES:
            return agreed[place].schema
        return self.releases.get(version, Release()).objects.get(place[0], {}).get(place[1])

    # -- transactions that every node executes

    def restrict(self, encoded: list[tuple[Draft, Encoded]], changes: Iterable[Change], version: int) -> None:
        """Convert the rows of a transaction to the form that programs of this version can read.

        Raises VersionTooNew if a row or an event uses something that is declared for a later version, as with `added=`.
        Only such declarations count, because they are the same on all nodes with this program, whatever those have run
        before.
        """
        for draft, rows in encoded:
            if (fitting := self._fitting_for_rows(draft.store, version)) is not None:
                rows[:] = [(key, self._fitted_row(fitting, draft, key, row)) for key, row in rows]
        for change in changes:
            if type(change) is EventEmitted and change.owner in self._types:
                place = change.owner, change.stream
                schema = event_schema(self._types[change.owner].attributes[change.stream])
                try:
                    if (fitting := self._fitting(place, schema, version)) is not None:
                        fitting(change.event)
                except Unfit as unfit:
                    raise self._refusal(".".join(place) + unfit.path) from None

    def _refusal(self, name: str) -> VersionTooNew:
        """Build the error for a value that the previous release could not read."""
        return VersionTooNew(
            self.latest, f"{name} cannot be stored with this value before that version is in force"
        )

    def _fitted_row(self, fitting: Fitting, draft: Draft, key: Any, row: bytes) -> bytes:
        try:
            return fitting(row)
        except Unfit as unfit:
            # The previous release could not read the new row. Accept it anyway if the same holds for the stored row, as
            # it may for an initial value.
            # Otherwise no command could use that row.
            if (former := draft.store.table.rows.get(key)) and not _fits(fitting, former):
                return row
            raise self._refusal(draft.store.name_of(key) + unfit.path) from None

    def _fitting_for_rows(self, store: Any, version: int) -> Fitting | None:
        replica = self._objects.get(name := object_name(store.replica))
        # Skip a table that belongs to a copy of a replicated object, because its rows are never stored.
        if replica is None or store not in stores_of(replica).values():
            return None
        attribute = state_of(type(replica)).attributes[store.name]
        schema = attribute.schema if store.keys is None else attribute.schema.parameter(1)
        return self._fitting((name, attribute.stored), schema, version)

    def _fitting(self, place: Name, schema: Schema, version: int) -> Fitting | None:
        if (place, version) not in self._fittings:
            is_marked = max(schema.versions) > version and schema.at(version) != schema
            self._fittings[place, version] = Fitting(schema, schema.at(version)) if is_marked else None
        return self._fittings[place, version]

    # -- saved states

    def watch(self, part: bytes, version: int) -> None:
        """Note whether a part of a snapshot has a value that a program later than `version` has added.

        A plain class cannot refuse such a value, which prevents a rollback. Any thread may call this.
        """
        if version >= self.latest or version in self._found or part == MARKER:
            return
        fittings = self._watched_in(version)
        if not fittings:
            return
        name, stored, value = read_part(part)
        fitting = fittings.get((name, stored))
        if fitting is None or not self._is_read((name, stored), version):
            return
        if not _fits(fitting, bytes(value)):
            self._found[version] = f"{name}.{stored} has a value that a later version has added"

    def _watched_in(self, version: int) -> dict[Name, Fitting]:
        """Return the attributes whose types have additions that this version cannot decode."""
        if version not in self._watched:
            self._watched[version] = {
                (name, stored): fitting
                for name, types in self._types.items()
                for stored, schema in types.attributes.items()
                if (fitting := unreadable_additions(schema, version, drops_fields=True)) is not None
            }
        return self._watched[version]

    def forget(self) -> None:
        """Forget which stored values were found to prevent a rollback (`watch`), when the state is replaced."""
        self._found.clear()

    def _is_read(self, place: Name, version: int) -> bool:
        """Whether the program's release with this version may read this attribute.

        The answer is also True if not all attributes of that release are known.
        """
        known = self._release(version)
        return known.is_partial or place[1] in known.objects.get(place[0], {})

    def _release(self, version: int) -> Release:
        return self.releases.get(version, Release(is_partial=True))

    # -- the status

    def begin(
        self,
        releases: Mapping[int, Release],
        decoding: dict[str, int],
        version: int,
        rules: int,
        *,
        runs_once: bool,
    ) -> dict[int, Release]:
        """Return what to store about each program version, including why a rollback to it may be impossible.

        The record of this program's own version gets `decoding`, the checksums of its decoding code.

        The node stores the records before the program runs, because the values that it writes remain even if a
        corrected program replaces it. Versions after `version` are covered too, because this node's log may not yet
        show which one is active.
        """
        own = replace(releases.get(self.latest, Release()), decoding=decoding)
        self.releases = {**releases, self.latest: own}
        return {
            each: replace(
                self._release(each),
                obstacle=self._release(each).obstacle
                or self._expected(each, rules, {} if runs_once else None),
            )
            for each in sorted({version, *self.releases})
        }

    def obstacle(self, version: int, rules: int, agreed: Mapping[Name, Agreed] | None) -> str | None:
        """Return why the release of this version may be unable to read what is stored now or later, or else None.

        rules: the feature level in force.
        agreed: the types that the log has recorded, or None if every node executes commands. It is empty if the leader
            executes them, but its types are not known yet.
        """
        if version >= self.latest:
            return None
        inputs = version, rules, self.releases, None if agreed is None else dict(agreed)
        if self._compared[0] != inputs:
            self._compared = inputs, self._expected(version, rules, agreed)
        return self._found.get(version) or self._compared[1] or self._release(version).obstacle

    def condition(self, version: int) -> str | None:
        """Describe the values that a plain class must not store if going back is to remain possible.

        Nothing refuses such values. Returns None if there are none.
        """
        if version < self.latest and version not in self._conditions:
            names = (
                ".".join(place)
                for place, schema in self._attributes_in(version)
                if not self._types[place[0]].is_transactional and _has_additions(schema, version)
            )
            name = next(names, None)
            self._conditions[version] = (
                name and f"a value that a later version has added is stored, as in {name}"
            )
        return self._conditions.get(version)

    def _expected(self, version: int, rules: int, agreed: Mapping[Name, Agreed] | None) -> str | None:
        """Return the first obstacle to a rollback that the types and the code show, or None."""
        if version >= self.latest:
            return None
        found = chain(
            self._unknown_types(version),
            self._changed_types(version, agreed),
            self._stored_additions(version, rules),
            self._changed_code(version),
        )
        return next(found, None)

    def _types_in(self, version: int) -> Iterator[tuple[str, ObjectTypes]]:
        for name, types in self._types.items():
            if self._exists_in(name, version):
                yield name, types

    def _exists_in(self, name: str, version: int) -> bool:
        return program_of(lifetime_of(self._objects[name]).since) <= version

    def _attributes_in(self, version: int) -> Iterator[tuple[Name, Schema]]:
        for name, types in self._types_in(version):
            for stored, schema in types.attributes.items():
                if self._is_read((name, stored), version):
                    yield (name, stored), schema

    def _unknown_types(self, version: int) -> Iterator[str]:
        known = self._release(version)
        if not known.is_partial:
            return
        for name, types in self._types_in(version):
            values = known.objects.get(name, {}).get(VALUES)
            is_known = values is not None and (not values.records or f"values {name}" in known.decoding)
            if types.attributes or (types.values and not is_known):
                yield (
                    f"version {version} may be unable to read {name!r}, because a member has no record of its types: it "
                    "has not run that version with this release of totora"
                )

    def _stored_additions(self, version: int, rules: int) -> Iterator[str]:
        """Yield an obstacle to a rollback for each value of a later version that may get stored.

        That happens if nothing refuses the value, or if it is an initial value or a default.
        """
        for (name, stored), schema in self._attributes_in(version):
            if not _has_additions(schema, version):
                continue
            types = self._types[name]
            what = "a value that a later version has added"
            if types.is_transactional and rules < Rule.MARKED_VALUES:
                yield f"{name}.{stored} can get {what}, because feature level {rules} does not refuse it"
            if _is_addition(schema, types.initial.get(stored), version):
                yield f"{name}.{stored} begins with {what}"
            if types.is_transactional:
                # Skip the defaults of fields: a transactional class refuses a command that stores a too new one.
                continue
            for record, _, field in paired_fields(schema.at(version), schema):
                own = Schema(field.kind, schema.records)
                if field.default and _is_addition(own, ToStored(own)(field.default), version):
                    yield f"{name}.{stored} gets {what}, because it is the default of {record.label}.{field.attribute}"

    def _changed_types(self, version: int, agreed: Mapping[Name, Agreed] | None) -> Iterator[str]:
        known = self._release(version).objects
        if agreed is not None and not agreed:
            # This node does not know the types in the log yet.
            # Assume those of the previous release, because a leader with that release has logged its own.
            agreed = {
                (name, stored): Agreed(schema, version, has_rows=True, is_table=False)
                for name, schemas in known.items()
                for stored, schema in schemas.items()
            }
        for name in self._types:
            former = known.get(name, {})
            yield from self._changed_values(name, former.get(VALUES), version)
            yield from self._changed_attributes(name, former, version, agreed)

    def _changed_values(self, name: str, former: Schema | None, version: int) -> Iterator[str]:
        """Yield an obstacle if clients can put values into a ready-made object that this version cannot read.

        former: the type of the values in the previous release, or None if only this program's declarations, such as
            `added=`, describe it.
        """
        values = self._types[name].values
        if not values or not self._exists_in(name, version):
            return
        now = values[-1].schema
        for found in SchemaComparison(now, former or now.at(version), Use.DECODED).conflicts:
            yield f"clients can store values in {name!r} that version {version} cannot read{_where(found)}"

    def _changed_attributes(
        self, name: str, former: Mapping[str, Schema], version: int, agreed: Mapping[Name, Agreed] | None
    ) -> Iterator[str]:
        types = self._types[name]
        saved = described(name, types, agreed or {}).attributes
        writes_snapshots = self._saves_since <= version
        for stored in sorted(types.attributes.keys() & former.keys()):
            differences = self._differences((name, stored), former[stored], version, agreed)
            if writes_snapshots:
                differences += SchemaComparison(
                    saved[stored], former[stored], Use.STATE, version + 1
                ).conflicts
            for found in differences:
                yield f"{name}.{stored} can get values that version {version} cannot read{_where(found)}"

    def _changed_code(self, version: int) -> Iterator[str]:
        """Yield an obstacle for each `__post_init__` or validator that may have changed since this version.

        No node has the former code, so none can tell whether it would accept a value.
        """
        former = self.releases.get(version, Release()).decoding
        own = self.releases.get(self.latest, Release()).decoding
        for name, code in former.items():
            if code and own.get(name, code) != code:
                change = "may have changed" if code == UNKNOWN_CODE else "has changed"
                what = name.replace(" ", " of ", 1)
                yield f"version {version} may reject new {what}, because a __post_init__ or a validator {change}"

    def _differences(
        self, place: Name, former: Schema, version: int, agreed: Mapping[Name, Agreed] | None
    ) -> list[Difference]:
        """Find the undeclared type changes that let a command store a value which the former type cannot read."""
        own = self._types[place[0]].attributes[place[1]].at(version)
        if agreed is None:
            return SchemaComparison(own, former, Use.RESTORED).conflicts
        if place not in agreed:
            return []
        return SchemaComparison(agreed[place].schema, former, Use.RESTORED).conflicts


def _has_additions(schema: Schema, version: int) -> bool:
    """Whether a snapshot can have a value of this type that a later version has added, and `version` cannot decode."""
    return unreadable_additions(schema, version, drops_fields=True) is not None


def _is_addition(schema: Schema, data: bytes | None, version: int) -> bool:
    fitting = unreadable_additions(schema, version, drops_fields=True)
    return bool(fitting and data and not _fits(fitting, data))


def _fits(fitting: Fitting, data: bytes) -> bool:
    try:
        fitting(data)
    except Unfit, ValueError, RecursionError:
        return False
    return True


def _where(found: Difference) -> str:
    return f", because {f'the field `{found.path}`' if found.path else 'the type'} has changed"
