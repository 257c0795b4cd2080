"""`Agreement`: keeps the leader from storing a value that another release would lose, and from losing one itself."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from ...core.version_numbers import includes, program_of
from ...errors import InvalidRequest, VersionTooNew
from ...schema.catalog import VALUES
from ...schema.compatibility import SchemaComparison, Use
from ...schema.fitting import Fitting, Unfit, without_removed
from ...schema.interface import ANY
from ...schema.models import encode
from ...schema.reading import LEFT_OUT, Reading, with_first_defaults
from ...schema.schema import Schema
from ..classes.events import event_schema
from ..classes.metadata import lifetime_of
from ..program.program import Program
from ..program.release import narrowed
from ..snapshots.agreed_values import reads_all_of
from ..store.changes import Agreed, Change, EventEmitted, JobAdded, Name, TypeAgreed
from ..store.containers.rows import Rows
from ..store.database import Version
from ..transactions.draft import Draft, Encoded
from ..values.parts import Parts
from .put_values import PutFitting

EARLIER_MAX: Final = 16
"""See `Agreed.earlier`. The latest ones are kept."""


class _NotAgreed(Exception):
    """The value needs a later type than the agreed one."""


class Agreement:
    """The agreed types at the end of the leader's log, and the checks of one `LeaderState`.

    The agreed type becomes that of this program only while all members have it: when a version has come into force, and when
    a command first needs it. Until then the previous release can read everything, so it can return.

    version: the one in force.
    do_members_agree: whether all members have the stored types of this program; None: some were not seen, and the others
        have. Any thread may call it.
    rows: those of the leader's state.
    first: changes of the catalog that are not applied yet, and precede those of this state.

    With a catalog, this class only widens types. New names and versions are left to `catalog_changes`.
    """

    def __init__(
        self,
        program: Program,
        version: int,
        do_members_agree: Callable[[], bool | None],
        rows: Version,
        first: Sequence[Change],
    ) -> None:
        self._version: Final = program_of(version) or 1
        self._latest: Final = program_of(program.signature.version)
        self.do_members_agree, self._rows = do_members_agree, rows
        self._stores: Final = program.stores
        self._own: Final = dict(schemas_of(program, has_catalog=program.database.catalog is not None))
        self._present: Final = list(_places_at(program, version))
        self._agreed: Final = dict(program.database.agreed)
        self._agreed.update(
            ((each.owner, each.attribute), each.agreed) for each in first if isinstance(each, TypeAgreed)
        )
        self._has_catalog: Final = program.database.catalog is not None
        self._texts: Final = {
            name: each.log.codec.decode
            for name, each in program.release.places.items()
            if self._has_catalog and each.log is not None and not each.log.may_keep_encoded
        }
        self._waiting: Final[dict[Name, set[str]]] = {}
        is_migration = program_of(version) > program_of(program.group.version)
        self._rewritten: Final = {
            name for name, each in self._stores.items() if is_migration and each.unindexed
        }
        self._checks: Final[dict[Name, _Check | None]] = {}
        self.pending: Final[list[TypeAgreed]] = []
        """The changes of the agreed types that no call has taken yet."""
        self.hidden: Final = {
            place: fields
            for place in (self._stores if self._has_catalog and not is_migration else ())
            if place in self._agreed
            and (fields := _hidden(self._own[place], self._agreed[place], self._version))
        }
        """The classes of which this program lacks stored fields. `HiddenFields` keeps their values."""
        self._parts: Final[dict[tuple[Name, frozenset[tuple[str, str]]], Parts]] = {}
        self.adopt_version()
        for place in () if self._has_catalog else self._own:
            agreed = self._agreed.get(place)
            if agreed is not None and agreed.is_table != self._is_table(place):
                self._record(place, replace(agreed, is_table=not agreed.is_table))  # Each node can convert.

    def adopt_version(self) -> bool:
        """Take the types of this program, if the version in force has none yet and all members have them."""
        is_due = not self._has_catalog and self._present and _is_earlier(self._agreed, self._version)
        if not (is_due and _do_enough_agree(self._agreed, self.do_members_agree)):
            return False
        for place in self._present:
            self._adopt(place)
        return True

    def note_common_types(self) -> None:
        """Record the defaults of further fields that all members have, because each reader has seen them in the older rows.

        A release whose version is not in force records none, so that a correction can change them.
        """
        if self._version >= self._latest and self.do_members_agree():
            for place, agreed in list(_with_common_types(self._own, self._agreed)):
                self._record(place, agreed)

    def waiting_fields(self, place: Name) -> set[str]:
        """The fields of a table that not all members have, or whose version is not in force."""
        if place not in self._waiting and (agreed := self._agreed.get(place)):
            self._waiting[place] = SchemaComparison(
                agreed.common or agreed.schema, self._own[place], Use.STATE
            ).added
        return self._waiting.get(place, set())

    def parts(self, place: Name, lacked: frozenset[tuple[str, str]]) -> Parts:
        """For the rows, events or jobs of a place."""
        if (place, lacked) not in self._parts:
            own = Agreed(self._own.get(place, ANY), 0, place in self._stores, self._is_table(place))
            stored = own if own.has_rows and place not in self.hidden else self._agreed.get(place, own)
            self._parts[place, lacked] = Parts(
                _of_values(place, own, own.schema), _of_values(place, own, stored.schema), lacked
            )
        return self._parts[place, lacked]

    def rows(self, place: Name, draft: Draft, encoded: Encoded) -> Encoded:
        """The rows of a transaction as they are to be stored. Raises VersionTooNew."""
        if place in self._checks and self._checks[place] is None:
            return encoded
        former = self._rows[draft.store.table]
        if place not in self._agreed and not draft.is_cleared:
            is_changed = (not is_only_read(draft, former.get(key), row) for key, row in encoded)
            if draft.count == former.count and not any(is_changed):
                return [(key, former.get(key) or row) for key, row in encoded]
        elif place not in self._agreed and not (encoded or former.count):
            return []
        return (
            self._fitted(
                place,
                lambda check: check.rows(
                    draft,
                    former,
                    encoded,
                    keeps_read=place not in self._rewritten and place not in self.hidden,
                ),
            )
            or encoded
        )

    def check(self, changes: list[Change]) -> None:
        """Give events and jobs the form in which they are stored. Raises VersionTooNew."""
        for change in changes:
            if type(change) is EventEmitted:
                if decode := self._texts.get((change.owner, change.stream)):
                    change.event, change.is_packed = encode(decode(change.event)), True
                change.event = self._message((change.owner, change.stream), change.event)
            elif type(change) is JobAdded:
                change.value = self._message((change.queue, VALUES), change.value)

    def imported(self, place: Name, values: list[bytes], *, is_set: bool) -> list[bytes]:
        """The same for values of a `Dict` or `Set`."""

        def fit(_: _Check) -> list[bytes]:
            try:
                return list(map(PutFitting(self._own[place], self._agreed[place].schema, is_set), values))
            except Unfit as unfit:
                raise _NotAgreed(f"{place[0]}{unfit.path} cannot be stored with this value") from None

        return self._fitted(place, fit) or values

    def _message(self, place: Name, data: bytes) -> bytes:
        return self._fitted(place, lambda check: check.value(data, ".".join(filter(None, place)))) or data

    def _fitted(self, place: Name, use: Callable[[_Check], Any]) -> Any:
        """None: the values need no check."""
        try:
            return self._use_check(place, use)
        except _NotAgreed as error:
            if self.adopt_version() or self._adopt_common(place):
                return self._fitted(place, use)
            if self._version < self._latest:
                raise VersionTooNew(self._latest, f"{error} before that version is in force") from None
            if not (self.do_members_agree() and self._may_widen(place)):
                raise VersionTooNew(0, f"{error} until all members run this release") from None
        self._adopt(place)
        return self._use_check(place, use)

    def _use_check(self, place: Name, use: Callable[[_Check], Any]) -> Any:
        if place not in self._own:  # A queue of values without a schema.
            return None
        if place not in self._checks:
            if place not in self._agreed:
                raise _NotAgreed(f"{'.'.join(place)} is new, and cannot be changed")
            check = _Check(place, self._own[place], self._agreed[place], self._version, place in self.hidden)
            self._checks[place] = check if check.is_needed else None
        return None if (found := self._checks[place]) is None else use(found)

    def _may_widen(self, place: Name) -> bool:
        agreed, own = self._agreed.get(place), self._own[place]
        return not self._has_catalog or (
            agreed is not None and reads_all_of(own, agreed.schema) and not narrowed(agreed.schema, own)
        )

    def _is_table(self, place: Name) -> bool:
        return place in self._stores and self._stores[place].keys is not None

    def _adopt_common(self, place: Name) -> bool:
        """Take the type that all members have had, if this is a later release that builds on it.

        The release before that type is then two releases back, and need not return.
        """
        own, agreed = self._own[place], self._agreed.get(place)
        if agreed is None or agreed.common is None or not reads_all_of(own, agreed.common):
            return False
        if with_first_defaults(own, agreed.schema, agreed.common) == agreed.common:
            return False
        self._record(place, _following(agreed, agreed.common, None, self._version))
        return True

    def _adopt(self, place: Name) -> None:
        new = Agreed(self._own[place], self._version, place in self._stores, self._is_table(place))
        self._record(place, adopted(new, self._agreed.get(place)))

    def _record(self, place: Name, agreed: Agreed) -> None:
        self._agreed[place] = agreed
        self._checks.pop(place, None)
        self._waiting.pop(place, None)
        self.pending.append(TypeAgreed(*place, agreed))


def adopted(own: Agreed, before: Agreed | None) -> Agreed:
    """The agreed type after that of this program has replaced it, as far as its version is in force."""
    schema = own.schema.at(own.version)
    if before is None:
        return replace(own, schema=schema)
    schema = with_first_defaults(schema, before.schema, before.common)
    common = before.common if _has_further_fields(own.schema, schema) else None
    before = replace(before, version=own.version, has_rows=own.has_rows, is_table=own.is_table)
    return _following(before, schema, common, own.version)


def _following(before: Agreed, schema: Schema, common: Schema | None, version: int) -> Agreed:
    earlier = tuple(each for each in (*before.earlier, before.schema) if _loses_fields(each, schema, version))
    return replace(before, schema=schema, earlier=earlier[-EARLIER_MAX:], common=common)


class _Check:
    """The checks for one place, whose agreed type differs from that of this program."""

    def __init__(self, place: Name, own: Schema, agreed: Agreed, version: int, keeps_hidden: bool) -> None:
        of_values = partial(_of_values, place, agreed)
        values = of_values(own)
        # A field that is left out is read with its first default, so only that value may be left out.
        source = with_first_defaults(own, agreed.schema, agreed.common)
        self._write: Final = Fitting(of_values(source), of_values(agreed.schema))
        self._reading: Final = Reading(own, values, agreed.schema, agreed.common)
        lossy = (each for each in (*agreed.earlier, agreed.schema) if _loses_fields(each, own, version))
        pending = _pending_removals(own, version)
        self._reads: Final = [
            Fitting(without_removed(of_values(each), values, pending), of_values(source))
            for each in lossy
            if not keeps_hidden
        ]
        self._keys: Final = Fitting(own.parameter(0), agreed.schema.parameter(0))
        self._has_wider_keys: Final = agreed.is_table and self._keys.is_needed
        self._awaited: Final = max(pending.values(), default=0)
        self.is_needed: Final = bool(
            self._write.is_needed or self._reading.is_needed or self._reads or self._has_wider_keys
        )

    def value(self, data: bytes, name: str) -> bytes:
        """The stored form of an event or a job. The codec of a table has completed its rows already."""
        try:
            data = self._reading.written(data)
        except Unfit as unfit:
            raise InvalidRequest(f"{name}{unfit.path} cannot be stored: {LEFT_OUT}") from None
        try:
            return self._write(data)
        except Unfit as unfit:
            raise _NotAgreed(f"{name}{unfit.path} cannot be stored with this value") from None

    def rows(self, draft: Draft, former: Rows, encoded: Encoded, *, keeps_read: bool) -> Encoded:
        """keeps_read: a row whose value has not changed keeps its bytes."""
        store = draft.store
        if self._reads:
            removed = (
                (key for keys, _ in former.spans() for key in keys) if draft.is_cleared else draft.removed
            )
            self._require_read(draft, former, removed)
        fitted: Encoded = []
        for key, row in encoded:
            old = former.get(key)
            if old is not None and (old == row or (keeps_read and is_only_read(draft, old, row))):
                fitted.append((key, old))
                continue
            self._require_read(draft, former, (key,))
            try:
                if self._has_wider_keys:
                    self._keys(encode(key))
                fitted.append((key, self._write(row)))
            except Unfit as unfit:
                raise _NotAgreed(
                    f"{store.name_of(key)}{unfit.path} cannot be stored with this value"
                ) from None
        return fitted

    def _require_read(self, draft: Draft, former: Rows, keys: Iterable[Any]) -> None:
        """A row is neither replaced nor deleted if this program has ignored a part of it, which a command may have moved."""
        for key in keys:
            for read in self._reads if (row := former.get(key)) else ():
                try:
                    read(row or b"")
                except Unfit as unfit:
                    remedy = (
                        "finish the deploy and finalize it, or let a node of the previous release lead"
                        if self._awaited
                        else "run a release that has this field, or declare it with removed="
                    )
                    name = f"{draft.store.name_of(key)}{unfit.path}"
                    raise VersionTooNew(
                        self._awaited,
                        f"{name} has a value that the release of the leader would lose: {remedy}",
                    ) from None


def _of_values(place: Name, agreed: Agreed, schema: Schema) -> Schema:
    if agreed.is_table:
        return schema.parameter(1)
    return schema if agreed.has_rows or place[1] == VALUES else event_schema(schema)


def _hidden(own: Schema, agreed: Agreed, version: int) -> set[str]:
    """Empty if the rows may have other unknown fields too. `_Check` then refuses to change those rows."""
    if _pending_removals(own, version) or any(_loses_fields(each, own, version) for each in agreed.earlier):
        return set()
    found, records = SchemaComparison(agreed.schema, own, Use.STATE), agreed.schema.records
    return {own.records[new].label for old, new in found.compared if found.dropped.get(records[old])}


def is_only_read(draft: Draft, old: bytes | None, new: bytes) -> bool:
    """Whether both rows have the same value for this program."""
    if old is None or old == new:
        return old is not None
    codec = draft.store.codec
    try:
        return codec.content_of(codec.decode(old)) == codec.content_of(codec.decode(new))
    except Exception:  # The command has replaced a row that this program cannot read.
        return False


def schemas_of(program: Program, *, has_catalog: bool = False) -> Iterator[tuple[Name, Schema]]:
    """Those that get an agreed type. Without a catalog, dictionaries and sets have none."""
    for name, types in program.signature.objects.items():
        yield from (((name, stored), schema) for stored, schema in types.attributes.items())
        yield from (((name, VALUES), each.schema) for each in types.values if each.is_compared or has_catalog)


def _places_at(program: Program, version: int) -> Iterator[Name]:
    places = (place for place, _ in schemas_of(program))
    return (place for place in places if includes(version, lifetime_of(program.objects[place[0]]).since))


def _is_earlier(agreed: Mapping[Name, Agreed], version: int) -> bool:
    return all(each.version < version for each in agreed.values())


def _do_enough_agree(agreed: Mapping[Name, Agreed], do_members_agree: Callable[[], bool | None]) -> bool:
    """Without an earlier type, no command could run. So the first types do not wait for a member that was not seen."""
    return bool(do_members_agree()) if agreed else do_members_agree() is not False


def _has_further_fields(own: Schema, agreed: Schema) -> bool:
    return bool(SchemaComparison(agreed, own, Use.STATE).added)


def _with_common_types(
    own: Mapping[Name, Schema], agreed: Mapping[Name, Agreed]
) -> Iterator[tuple[Name, Agreed]]:
    """The agreed types that change if all members have the types `own`."""
    for place, each in agreed.items():
        if place in own and place[1] != VALUES:
            has_further = _has_further_fields(own[place], each.schema)
            common = with_first_defaults(own[place], each.schema, each.common) if has_further else None
            if common != each.common:
                yield place, replace(each, common=common)


class DueTypes:
    """Tells whether `LeaderState.take_types` would change the applied state. That is cheap while the agreed types stay."""

    def __init__(self, program: Program, do_members_agree: Callable[[], bool | None]) -> None:
        self._program, self._do_members_agree = program, do_members_agree
        self._agreed: Mapping[Name, Agreed] | None = None
        self._version = 0
        self._are_due = False
        """If all members have the types of this program, for those agreed types and that version."""

    def are_due(self, version: int) -> bool:
        agreed = self._program.database.agreed
        if agreed is not self._agreed or version != self._version:
            self._agreed, self._version, self._are_due = agreed, version, self._would_change(agreed, version)
        return self._are_due and _do_enough_agree(agreed, self._do_members_agree)

    def _would_change(self, agreed: Mapping[Name, Agreed], version: int) -> bool:
        program, in_force = self._program, program_of(version) or 1
        if _is_earlier(agreed, in_force) and program.database.catalog is None:
            return any(_places_at(program, version))
        is_in_force = in_force >= program_of(program.signature.version)
        return is_in_force and any(_with_common_types(dict(schemas_of(program)), agreed))


def _pending_removals(schema: Schema, version: int) -> dict[str, int]:
    """The removed fields that members with the version in force still have, each with the version that removes it."""
    return {name: since for record in schema.records for name, since in record.removed if since > version}


def _loses_fields(former: Schema, now: Schema, version: int) -> bool:
    """Whether a type lacks fields of a former one without a declaration that is in force."""
    dropped, pending = SchemaComparison(former, now, Use.STATE).dropped, _pending_removals(now, version)
    return any(
        loss is not None or name in pending for fields in dropped.values() for name, loss in fields.items()
    )
