"""`Agreement`: keeps the leader from storing a value that another release would lose, and from losing one itself.

It assumes that the log has a catalog, which lists the objects and types of the program. `before_catalog` adds what
differs until then.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from ...class_names import encoded_as
from ...errors import InvalidRequest, VersionTooNew
from ...schema.catalog import VALUES
from ...schema.compatibility import SchemaComparison, Use
from ...schema.fitting import Fitting, Unfit, without_removed
from ...schema.interface import ANY
from ...schema.models import encode
from ...schema.schema import Schema
from ...schema.type_info import set_any_field
from ...version_numbers import program_of
from ..declaring.events import event_schema
from ..program.program import Program
from ..program.release import narrowed
from ..schema.reading import LEFT_OUT, Reading, with_first_defaults
from ..snapshots.agreed_values import reads_all_of
from ..store.changes import Agreed, Change, EventEmitted, JobAdded, Name, TypeAgreed
from ..store.containers.rows import Rows
from ..store.database import Version
from ..transactions.draft import Draft, Encoded
from ..values.parts import Parts
from .put_values import PutFitting

EARLIER_MAX: Final = 16
"""How many former types of an attribute `Agreed.earlier` keeps. The oldest are dropped."""


@encoded_as("totora.machines.effects.agreement:_NotAgreed")
class _NotAgreed(Exception):
    """The value does not fit the type that the log has recorded for its attribute."""


class Agreement:
    """Checks that the leader writes only values that fit the *agreed types*, which are the types in its log.

    An agreed type widens to the one that this program declares when a command first needs that, and only while all
    members have it. Until then the previous release can read everything, so it can return. New names and versions are
    left to `catalog_changes`.

    version: the version in force.
    do_members_agree: whether all members have the stored types of this program, or None if some were not seen, and the
        others have. Any thread may call it.
    rows: the rows of the leader's state.
    first: changes of the catalog that are not applied yet, and precede those of this state.
    pending: the changes of the agreed types that no call has taken yet.
    hidden: for each stored name, the classes of which this program lacks stored fields. `HiddenFields` keeps their
        values.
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
        self.do_members_agree: Final = do_members_agree
        self._rows: Final = rows
        self._stores: Final = program.stores
        self._declared: Final = self._declared_types(program)
        self._agreed: Final = dict(program.database.agreed)
        for change in first:
            if isinstance(change, TypeAgreed):
                self._agreed[change.owner, change.attribute] = change.agreed
        self._texts: Final = self._text_decoders(program)
        is_migration = program_of(version) > program_of(program.group.version)
        self._rewritten: Final = {
            name for name, each in self._stores.items() if is_migration and each.unindexed
        }
        """The tables whose rows the running migration stores again, even if their decoded values are unchanged.

        Some of their rows lack an indexed field, which only decoding fills in until it is stored.
        """
        self.hidden: Final = {} if is_migration else self._hidden_classes()
        self.pending: Final[list[TypeAgreed]] = []

        self._waiting: Final[dict[Name, set[str]]] = {}
        self._checks: Final[dict[Name, _Check | None]] = {}
        """The check of new values for each attribute or queue.

        It is None if this release declares the type that the log has recorded, as it usually does.
        """
        self._parts: Final[dict[tuple[Name, frozenset[tuple[str, str]]], Parts]] = {}

    def _declared_types(self, program: Program) -> dict[Name, Schema]:
        return dict(schemas_of(program, has_catalog=True))

    def _text_decoders(self, program: Program) -> dict[Name, Callable[[bytes], Any]]:
        """Return a decoder for each stream of text or bytes, whose events `check` converts to MessagePack."""
        return {
            name: each.log.codec.decode
            for name, each in program.release.places.items()
            if each.log is not None and not each.log.may_keep_encoded
        }

    def _hidden_classes(self) -> dict[Name, set[str]]:
        stored = (name for name in self._stores if name in self._agreed)
        found = {name: _hidden(self._declared[name], self._agreed[name], self._version) for name in stored}
        return {name: classes for name, classes in found.items() if classes}

    # -- for `LeaderState`

    def note_due_types(self) -> None:
        """Record the defaults of added fields in the log, once all members have those fields.

        Readers have then seen these defaults in the older rows, so they must stay. A release whose version is not in
        force records none, so that a corrected release can still change them.
        """
        if self._version >= self._latest and self.do_members_agree():
            for name, agreed in list(with_common_types(self._declared, self._agreed)):
                self._record(name, agreed)

    def take_pending(self) -> list[TypeAgreed]:
        taken = self.pending.copy()
        self.pending.clear()
        return taken

    def waiting_fields(self, name: Name) -> set[str]:
        """Return the fields of a table that not all members have, or whose version is not in force."""
        if name not in self._waiting and name in self._agreed:
            agreed = self._agreed[name]
            shared = agreed.common or agreed.schema
            self._waiting[name] = SchemaComparison(shared, self._declared[name], Use.STATE).added
        return self._waiting.get(name, set())

    def parts(self, name: Name, lacked: frozenset[tuple[str, str]]) -> Parts:
        """Return the `Parts` that split the rows, events or jobs with this stored name into their records.

        lacked: the fields that this program or the caller lacks, each with the name of its class.
        """
        if (name, lacked) not in self._parts:
            declared = Agreed(self._declared.get(name, ANY), 0, name in self._stores, self._is_table(name))
            # Decoding a row gives it the declared type, unless it has fields that this program lacks.
            has_declared_type = declared.has_rows and name not in self.hidden
            stored = declared if has_declared_type else self._agreed.get(name, declared)
            self._parts[name, lacked] = Parts(
                _of_values(name, declared, declared.schema), _of_values(name, declared, stored.schema), lacked
            )
        return self._parts[name, lacked]

    def rows(self, name: Name, draft: Draft, encoded: Encoded) -> Encoded:
        """Convert the rows that a transaction writes to the type that the log has recorded.

        Raises VersionTooNew if a row needs a wider type that cannot be recorded yet, or a stored value would be lost.
        """
        # Usually this release declares the type that the log has recorded, so the rows need no check.
        if name in self._checks and self._checks[name] is None:
            return encoded
        former = self._rows[draft.store.table]
        # The log has no type for this attribute yet, because this release has added it. A command may read it, but not
        # change it.
        if name not in self._agreed and _leaves_unchanged(draft, former, encoded):
            return [(key, former.get(key) or row) for key, row in encoded]
        keeps_read = name not in self._rewritten and name not in self.hidden
        fitted = self._fitted(name, lambda check: check.rows(draft, former, encoded, keeps_read=keeps_read))
        return fitted or encoded

    def check(self, changes: list[Change]) -> None:
        """Convert the events and jobs in `changes` to the types that the log has recorded.

        Raises VersionTooNew if one needs a wider type that cannot be recorded yet.
        """
        for change in changes:
            if type(change) is EventEmitted:
                name = change.owner, change.stream
                if name in self._texts:
                    change.event = encode(self._texts[name](change.event))
                    change.is_packed = True
                change.event = self._message(name, change.event)
            elif type(change) is JobAdded:
                change.value = self._message((change.queue, VALUES), change.value)

    def imported(self, name: Name, values: list[bytes], *, is_set: bool) -> list[bytes]:
        """Convert imported values of a `Dict` or `Set` to the type that the log has recorded.

        Raises VersionTooNew if one needs a wider type that cannot be recorded yet.
        """

        def fit(_: _Check) -> list[bytes]:
            try:
                return list(map(PutFitting(self._declared[name], self._agreed[name].schema, is_set), values))
            except Unfit as unfit:
                raise _NotAgreed(f"{name[0]}{unfit.path} cannot be stored with this value") from None

        return self._fitted(name, fit) or values

    # -- values that need a wider type

    def _message(self, name: Name, data: bytes) -> bytes:
        return self._fitted(name, lambda check: check.value(data, ".".join(filter(None, name)))) or data

    def _fitted(self, name: Name, use: Callable[[_Check], Any]) -> Any:
        """Call `use` with the `_Check` of an attribute or queue, and widen its type in the log if values need that.

        Returns the result of `use`, or None if the name needs no check.
        Raises VersionTooNew if the type cannot be widened yet.
        """
        try:
            return self._use_check(name, use)
        except _NotAgreed as error:
            if self._adopt_shared_type(name):
                return self._fitted(name, use)
            if self._version < self._latest:
                raise VersionTooNew(self._latest, f"{error} before that version is in force") from None
            if not (self.do_members_agree() and self._may_widen(name)):
                raise VersionTooNew(0, f"{error} until all members run this release") from None
        self._adopt(name)
        return self._use_check(name, use)

    def _use_check(self, name: Name, use: Callable[[_Check], Any]) -> Any:
        if name not in self._declared:
            # A queue whose values have no schema declares no type, so there is nothing to check.
            return None
        if name not in self._checks:
            if name not in self._agreed:
                raise _NotAgreed(f"{'.'.join(name)} is new, and cannot be changed")
            new = _Check(name, self._declared[name], self._agreed[name], self._version, name in self.hidden)
            self._checks[name] = new if new.is_needed else None
        check = self._checks[name]
        return None if check is None else use(check)

    def _may_widen(self, name: Name) -> bool:
        """Whether the type that this release declares for `name` may replace the type in the log.

        The new type must cover all values of the old one, because the types in the log only grow.
        """
        if name not in self._agreed:
            return False
        agreed = self._agreed[name].schema
        declared = self._declared[name]
        return reads_all_of(declared, agreed) and not narrowed(agreed, declared)

    def _is_table(self, name: Name) -> bool:
        return name in self._stores and self._stores[name].keys is not None

    def _adopt_shared_type(self, name: Name) -> bool:
        """Widen the type of `name` in the log to the last type that all members declared, and return whether it did.

        This happens only if this release extends that shared type even further. The log's narrower type then only
        serves a rollback by two releases, which need not be possible.
        """
        declared = self._declared[name]
        agreed = self._agreed.get(name)
        if agreed is None or agreed.common is None or not reads_all_of(declared, agreed.common):
            return False
        is_later_release = with_first_defaults(declared, agreed.schema, agreed.common) != agreed.common
        if is_later_release:
            self._record(name, _following(agreed, agreed.common, None, self._version))
        return is_later_release

    def _adopt(self, name: Name) -> None:
        """Record the type that this program declares for `name` as its type in the log."""
        declared = Agreed(self._declared[name], self._version, name in self._stores, self._is_table(name))
        self._record(name, adopted(declared, self._agreed.get(name)))

    def _record(self, name: Name, agreed: Agreed) -> None:
        self._agreed[name] = agreed
        self._checks.pop(name, None)
        self._waiting.pop(name, None)
        self.pending.append(TypeAgreed(*name, agreed))


def _leaves_unchanged(draft: Draft, former: Rows, encoded: Encoded) -> bool:
    """Whether a table has the same values after a transaction as before it."""
    if draft.is_cleared:
        return not (encoded or former.count)
    if draft.count != former.count:
        return False
    return all(is_only_read(draft, former.get(key), row) for key, row in encoded)


def adopted(declared: Agreed, before: Agreed | None) -> Agreed:
    """Build the type that the log records when a release's `declared` type replaces `before`.

    Fields whose program version is not in force yet are left out.
    """
    schema = declared.schema.at(declared.version)
    if before is None:
        return replace(declared, schema=schema)
    schema = with_first_defaults(schema, before.schema, before.common)
    common = before.common if _has_added_fields(declared.schema, schema) else None
    before = replace(before, version=declared.version, has_rows=declared.has_rows, is_table=declared.is_table)
    return _following(before, schema, common, declared.version)


def _following(before: Agreed, schema: Schema, common: Schema | None, version: int) -> Agreed:
    earlier = tuple(each for each in (*before.earlier, before.schema) if _loses_fields(each, schema, version))
    return replace(before, schema=schema, earlier=earlier[-EARLIER_MAX:], common=common)


class _Check:
    """Checks the values of an attribute or queue whose type in the log differs from this program's type.

    keeps_hidden: `HiddenFields` keeps the stored fields that this program lacks, so their rows may change.
    """

    def __init__(
        self, name: Name, declared: Schema, agreed: Agreed, version: int, keeps_hidden: bool
    ) -> None:
        of_values = partial(_of_values, name, agreed)
        values = of_values(declared)
        # An omitted field is read with the first default that it ever had, so only that value may be omitted.
        source = with_first_defaults(declared, agreed.schema, agreed.common)
        self._write: Final = Fitting(of_values(source), of_values(agreed.schema))
        self._reading: Final = Reading(declared, values, agreed.schema, agreed.common)
        lossy = (each for each in (*agreed.earlier, agreed.schema) if _loses_fields(each, declared, version))
        pending = _pending_removals(declared, version)
        self._reads: Final = [
            Fitting(without_removed(of_values(each), values, pending), of_values(source))
            for each in lossy
            if not keeps_hidden
        ]
        """The checks of a stored row. Each raises Unfit if the row has a value that this program would lose."""
        self._keys: Final = Fitting(declared.parameter(0), agreed.schema.parameter(0))
        self._has_wider_keys: Final = agreed.is_table and self._keys.is_needed
        self._awaited: Final = max(pending.values(), default=0)
        self.is_needed: Final = bool(
            self._write.is_needed or self._reading.is_needed or self._reads or self._has_wider_keys
        )

    def value(self, data: bytes, name: str) -> bytes:
        """Convert an event or a job to the type that the log has recorded for it.

        Omitted fields first get this program's defaults, where a reader would assume others. Rows do not need that step
        here, because the codec of their table has done it.
        """
        try:
            data = self._reading.written(data)
        except Unfit as unfit:
            raise InvalidRequest(f"{name}{unfit.path} cannot be stored: {LEFT_OUT}") from None
        try:
            return self._write(data)
        except Unfit as unfit:
            raise _NotAgreed(f"{name}{unfit.path} cannot be stored with this value") from None

    def rows(self, draft: Draft, former: Rows, encoded: Encoded, *, keeps_read: bool) -> Encoded:
        """Convert the rows that a transaction writes to the type that the log has recorded for them.

        keeps_read: whether a row whose value has not changed keeps its bytes.
        Raises `_NotAgreed` if a row needs a wider type, and VersionTooNew if a stored value would be lost.
        """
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
        """Check that this program can read all of each row that is replaced or deleted. Raises VersionTooNew if not.

        The command may have moved the record, which would lose the part that this program has ignored.
        """
        for key in keys:
            row = former.get(key)
            if not row:
                continue
            try:
                for read in self._reads:
                    read(row)
            except Unfit as unfit:
                remedy = (
                    "finish the deploy and finalize it, or let a node of the previous release lead"
                    if self._awaited
                    else "run a release that has this field, or declare it with removed="
                )
                where = f"{draft.store.name_of(key)}{unfit.path}"
                raise VersionTooNew(
                    self._awaited, f"{where} has a value that the release of the leader would lose: {remedy}"
                ) from None


def _of_values(name: Name, agreed: Agreed, schema: Schema) -> Schema:
    if agreed.is_table:
        return schema.parameter(1)
    return schema if agreed.has_rows or name[1] == VALUES else event_schema(schema)


def _hidden(declared: Schema, agreed: Agreed, version: int) -> set[str]:
    """Return the names of the record classes whose stored values have fields that this program does not know.

    A field that the program declares as removed counts too, because it stays until that version is in force.

    The set is empty if rows may also have unknown fields from a type before the one that the log now records. `_Check`
    then refuses to change those rows.
    """
    if any(_loses_fields(each, declared, version) for each in agreed.earlier):
        return set()
    found = SchemaComparison(agreed.schema, declared, Use.STATE)
    records = agreed.schema.records
    return {declared.records[new].label for old, new in found.compared if found.dropped.get(records[old])}


def is_only_read(draft: Draft, old: bytes | None, new: bytes) -> bool:
    """Whether both rows have the same value for this program."""
    if old is None or old == new:
        return old is not None
    codec = draft.store.codec
    try:
        before = codec.content_of(codec.decode(old), set_any_field)
        return before == codec.content_of(codec.decode(new), set_any_field)
    except Exception:  # The command has replaced a row that this program cannot read.
        return False


def schemas_of(program: Program, *, has_catalog: bool = False) -> Iterator[tuple[Name, Schema]]:
    """Yield each attribute or collection whose type the log records, with this program's type for it.

    The values of a `Dict` or `Set` are left out until the log has a `Catalog`, the list of the program's objects.
    """
    for name, types in program.signature.objects.items():
        yield from (((name, stored), schema) for stored, schema in types.attributes.items())
        yield from (((name, VALUES), each.schema) for each in types.values if each.is_compared or has_catalog)


def _has_added_fields(declared: Schema, agreed: Schema) -> bool:
    return bool(SchemaComparison(agreed, declared, Use.STATE).added)


def with_common_types(
    declared: Mapping[Name, Schema], agreed: Mapping[Name, Agreed]
) -> Iterator[tuple[Name, Agreed]]:
    """Yield the updates to the log's record of types that are due once all members have the `declared` types.

    Only `Agreed.common` changes. It holds the type that all members share, if that adds fields to the recorded type.
    """
    for name, each in agreed.items():
        if name in declared and name[1] != VALUES:
            has_added = _has_added_fields(declared[name], each.schema)
            common = with_first_defaults(declared[name], each.schema, each.common) if has_added else None
            if common != each.common:
                yield name, replace(each, common=common)


def _pending_removals(schema: Schema, version: int) -> dict[str, int]:
    """Return the fields whose removal is declared but not in force yet, each with the version that removes it."""
    return {name: since for record in schema.records for name, since in record.removed if since > version}


def _loses_fields(former: Schema, now: Schema, version: int) -> bool:
    """Whether a type lacks fields of a former one without a declaration that is in force."""
    dropped = SchemaComparison(former, now, Use.STATE).dropped
    pending = _pending_removals(now, version)
    return any(
        loss is not None or name in pending for fields in dropped.values() for name, loss in fields.items()
    )
