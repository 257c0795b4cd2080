"""`HiddenFields`: preserves stored fields that the release of the leader or of a command's caller does not declare.

Without this, a command would reset such fields whenever it writes a row during a deploy (docs/appendix/design/stored-types.md).

Their values stay with the record that was read, wherever the command stores it. A new record under an existing key or
attribute takes the values of the record that it replaces. A deletion removes them. If the command has read or
overwritten their row, and creates a record of that class, it may have made a copy without them, which is reported. So
is a deleted record that is passed to a timer.

The items of a list have no keys. An update that may have rebuilt one without such a value is refused (`list_items`).

If only the caller has a field, it must send the default, or the leader would not understand the call. Its record has
that default wherever it is stored. A copy of it, or a timer, may have lost the default, which is reported too.

Inside a row, several assignments to one place count as one, and two records that are copied into each other's places
look like two updates. For an old caller, a default in a new record means "unchanged", so a command that must reset such
a field assigns it in the record that it has read. A job with an old caller's record of a stored class is refused,
unless a row gets that record too. A new worker gets defaults for the fields that an old `Queue.put` or an earlier job
lacks, also if they are declared with a version.

If a value cannot be kept, an old leader raises `VersionTooNew`, and an old caller gets `InvalidRequest`. A deletion is
never refused, because the remaining row would make each later call fail too.

A timer with a record that stays in its row is refused, unless the field is being removed.
"""

from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from functools import cached_property
from itertools import takewhile
from typing import Any, Final

from msgspec.structs import replace

from ...raft.wire.object_entries import name_of_call
from ...schema.fitting import Fitting, Unfit
from ...schema.matching import Mismatch, Purpose, matching_of
from ...schema.models import encode
from ...schema.schema import Record, Schema
from ..store.changes import EventEmitted, JobAdded, TimerRepeats, TimerSet, TimerTyped
from ..store.database import Version
from ..transactions.draft import Draft, Encoded, RowStore
from ..values.parts import Part, Parts
from ..values.written.check import Checks, failure_of
from .agreement import is_only_read
from .callers import CallerRefused, LeaderRefused, reset_text
from .list_items import has_same_items, lost_values


class TracedDraft(Draft):
    """A transaction's view of a table that reports each decoded record to `HiddenFields`, before it can be moved.

    replaced: for each assigned key, the last value that was overwritten there and that came from a stored row.
    """

    def __init__(self, fields: HiddenFields, store: RowStore, *more: Any) -> None:
        super().__init__(store, *more)
        self._fields: Final = fields
        self.replaced: Final[dict[Any, Part]] = {}

    def put(self, key: Any, value: Any) -> None:
        if (part := self._fields.read.get(id(self.values.get(key)))) is not None:
            self.replaced[key] = part
        super().put(key, value)

    def add(self, key: Any, value: Any) -> None:
        self.replaced.pop(key, None)
        super().add(key, value)

    def get(self, key: Any) -> Any:
        if key not in self.values and self.has(key) and (row := self.rows.get(key)):
            self.values[key] = self._fields.decode(self.store, key, row)
            if self.observer is not None:
                self.observer.touched.append(key)
        return super().get(key)


class HiddenFields:
    """Follows the records of one transaction, and puts back the values of fields that the leader or the caller lacks.

    before: the rows with which the transaction begins.
    classes: the names of all classes in rows.
    dropped: the fields that the caller's records have and the leader lacks, each with the name of its class.
    arguments: the parts of the call. A `Part` is a record or a collection inside a value.
    messages: the events and jobs of the transaction.
    timers: the calls of the timers that it sets.
    """

    def __init__(
        self,
        parts_of: Callable[[RowStore], Parts],
        before: Version,
        classes: Container[str],
        dropped: Collection[tuple[str, str]],
    ) -> None:
        self._parts_of: Final = parts_of
        self._before: Final = before
        self._classes: Final = classes
        self._dropped: Final = dropped
        self.arguments: Final[list[Part]] = []
        self.messages: Final[list[tuple[EventEmitted | JobAdded, Part]]] = []
        self.timers: Final[list[tuple[TimerSet | TimerRepeats, Part]]] = []
        self.possible_copies: Final[dict[str, set[str]]] = {}
        """The fields, such as "Ping.body", whose values the command may have lost by copying a record.

        One release does not declare them. Each has the names of the affected rows, for the warning.
        """
        self._rows: Final[dict[tuple[RowStore, Any], Part]] = {}
        """The former contents of the rows that the command has read or overwritten, by their table and key.

        An overwritten row counts even if the command has not read it, because its caller may have done so with a query.
        """
        self.read: Final[dict[int, Part]] = {}
        """The records and collections that the command has read from rows, by the `id` of their object.

        Each `Part` keeps its object alive.
        """
        self._given: Final[set[tuple[str, str, bytes]]] = set()
        """The values that the leader has filled in for fields of arguments that the caller's release does not declare.

        Each is a class name, a field name and an encoded value. A field with such a value counts as not set.
        """
        self._stored: Final[set[Part]] = set()
        """The records and collections from existing rows that the command writes again, to a row, an event or a job.

        This includes those inside a field whose value was preserved because one release does not declare it.
        """
        self._updated: Final[dict[Part, Part]] = {}
        """For each record that the command has replaced, the new record in its place."""
        self._reset: Final[dict[Part, tuple[set[str], str]]] = {}
        """The stored records that the command has replaced with one of its arguments.

        Each has the fields unknown to the leader that this has reset to their defaults, and the name of its row.
        """
        self._changed_lists: Final[list[tuple[Part, Part, str]]] = []
        """The written collections whose items cannot be matched with their former items, and so may lose fields.

        Each comes with its former contents and the name of its row.
        """
        self._inside_arguments: Final[set[Part]] = set()
        self._in_rows: Final[dict[int, Part]] = {}
        """The new records that have replaced stored ones, by the `id` of their object.

        If the command also puts one into an event or a job, that gets the same preserved fields as the row.
        """
        self._written: Final[set[int]] = set()
        """The `id` of each record in a written row."""
        self._created: Final[dict[str, set[str]]] = {}
        """For each class of which the command has created records, the fields that are set in all of those records.

        Only fields that the leader or the caller does not declare are listed. A copy may have lost any that is missing.
        """

    def new_draft(self, store: RowStore, *more: Any) -> Draft:
        return TracedDraft(self, store, *more) if self._parts_of(store).is_needed else Draft(store, *more)

    def decode(self, store: RowStore, key: Any, row: bytes) -> Any:
        value, data = store.codec.decode(row), store.codec.prepared(row)
        part = self._rows[store, key] = self._parts_of(store).of(data, value, watches=True)
        self.read.update(
            (id(each.value), each) for each in part if not (each.value is None or each.is_shared)
        )
        return part.value

    def complete(self, encoded: list[tuple[Draft, Encoded]]) -> None:
        """Put the values of fields that one release lacks back into the rows, events and jobs of the transaction.

        Raises LeaderRefused or CallerRefused if a value cannot be kept.
        """
        self._given.update((each.label, *item) for each in self.arguments for item in each.used.items())
        encoded = [each for each in encoded if self._parts_of(each[0].store).is_needed]
        for draft, rows in encoded:
            removed = set(draft.removed)
            rows[:] = [
                (key, self._row(draft, key, row, draft.is_cleared or key in removed)) for key, row in rows
            ]
        self._require_kept_items()
        # `kept` has the former records that are still in a row, or were updated there. It is computed before jobs and
        # events are handled: if a record only went into one of those, a row may have got an incomplete copy of it.
        kept = self._stored | self._updated.keys()
        self._in_rows.update((id(each.value), each) for each in self._updated.values() if not each.is_shared)
        for change, part in self.messages:
            if isinstance(change, JobAdded):
                change.value = self._completed(part, None, change.queue)
            else:
                change.event = self._completed(part, None, change.stream)
        gone = {part: place for part, place in self._read_and_changed(encoded) if part not in kept}
        for _, call in self.timers:
            for part in call:
                self._note_in_timer(part, gone)
        for part, place in gone.items():
            self._note_copy(map(part.name_of, self._missing_in_new_records(part)), place)
        for part in self._reset.keys() - self._stored:
            names, place = self._reset[part]
            self._note_copy(map(part.name_of, names & self._missing_in_new_records(part)), place)

    def _require_kept_items(self) -> None:
        for part, former, place in self._changed_lists:
            if (lost := next(lost_values(part, former, self._unset_in), None)) is not None:
                record, name = lost
                raise _refusal(record, name, place)

    def _note_copy(self, fields: Iterable[str], place: str) -> None:
        for field in fields:
            self.possible_copies.setdefault(field, set()).add(place)

    def _note_in_timer(self, part: Part, gone: Mapping[Part, str]) -> None:
        """Check a record in the arguments of a timer, where it loses the fields that the leader's release lacks.

        A loss of values is either reported or refused.

        gone: the records that no row has any more, each with the name of its former row.
        """
        if (source := self.read.get(id(part.value))) is None:
            self._note_created(part)
            # The caller may have sent defaults to reset fields that the leader's release lacks, but a timer drops them.
            # If the timer later stores this record, the row keeps its old values in those fields, so report that.
            sent = self._sent_defaults(part.label) if part.label in self._classes else ()
            self._note_copy((f"{part.label}.{name}" for name in sent), "a timer")
            return
        lost = source.hidden & source.used.keys()
        if source in gone:
            self._note_copy(map(source.name_of, lost), gone[source])
        elif needed := lost - source.removed:
            raise _refusal(source, min(needed), "a timer")

    def _missing_in_new_records(self, part: Part) -> set[str]:
        """Return the fields whose values would be lost if a record that the command has created is a copy of `part`.

        These are the fields that the leader or the caller does not declare, and that are set in `part`, but not in
        every new record of its class.
        """
        if part.label not in self._created:
            return set()
        return part.used.keys() - self._created[part.label]

    def _read_and_changed(self, encoded: list[tuple[Draft, Encoded]]) -> Iterator[tuple[Part, str]]:
        """Yield the records and collections in the rows that the command has overwritten, or has read and deleted.

        Each comes with the name of its row.
        """
        for draft, rows in encoded:
            changed = {*draft.removed, *(key for key, _ in rows)}
            for (store, key), row in self._rows.items():
                if store is draft.store and (draft.is_cleared or key in changed):
                    place = store.name_of(key, _key_text)
                    yield from ((part, place) for part in row)

    def require_complete_jobs(self) -> None:
        """Refuse a job whose record has no values in fields that one release does not declare.

        A worker would take each default for a real value, and might save it. Only records with the class of an argument
        are refused, and only if no row gets them too. Raises LeaderRefused or CallerRefused.
        """
        for change, job in self.messages:
            for part, name in self._unknown(job):
                if (
                    isinstance(change, JobAdded)
                    and part.label in self._passed_classes
                    and id(part.value) not in self._written
                ):
                    raise _refusal(part, name, f"a job of {change.queue}")

    def partial_timers(self) -> Iterator[TimerTyped]:
        """Remove the fields that the caller does not declare from the arguments of new timers, and yield their types.

        Such a timer then runs like a call from that caller's release. Raises CallerRefused or LeaderRefused if the
        arguments cannot be converted.
        """
        for change, call in self.timers:
            if unknown := list(self._unknown(call)):
                own, fields = call.parts.stored, {(part.label, name) for part, name in unknown}
                partial = encode(Schema(own.kind, tuple(_without(each, fields) for each in own.records)))
                try:
                    change.call = matching_of(encode(own), partial, Purpose.STORED)(change.call)
                except Mismatch:
                    raise _refusal(*unknown[0], "a timer") from None
                yield TimerTyped(change.id, name_of_call(change.call), partial, is_partial=True)

    def _unknown(self, message: Part) -> Iterator[tuple[Part, str]]:
        """Yield the fields of new records in `message` that one release lacks, and that nobody has set.

        Stored rows may have values in these fields.

        A field that is declared as removed does not count, because that release will always leave it out.
        """
        for part in message:
            if part.label in self._classes and id(part.value) not in self.read:
                unset = part.lacked.keys() - part.removed - self._set_in(part)
                yield from ((part, name) for name in sorted(unset))

    def _former(self, store: RowStore, key: Any) -> Part | None:
        if (store, key) not in self._rows and (row := self._before[store.table].get(key)):
            self._rows[store, key] = self._parts_of(store).of(store.codec.prepared(row))
        return self._rows.get((store, key))

    def _row(self, draft: Draft, key: Any, row: bytes, is_deleted: bool) -> bytes:
        store = draft.store
        former = None if is_deleted else self._former(store, key)
        part = self._parts_of(store).of(row, draft.written.get(key))
        self._written.update(id(each.value) for each in part if each.value is not None)
        replaced = draft.replaced.get(key, former) if isinstance(draft, TracedDraft) else former
        completed, old = (
            self._completed(part, replaced, store.name_of(key, _key_text)),
            self._before[store.table].get(key),
        )
        has_same_values = former is not None and [each.used for each in part] == [
            each.used for each in former
        ]
        if old and has_same_values and is_only_read(draft, old, completed):
            return old
        if completed == row:
            return row
        # The record's validators have not yet seen the values that were put back for the caller, so they run now.
        checked: list[bytes] = []
        if error := failure_of(
            lambda: checked.append(store.encode(key, store.codec.decode(completed), Checks.AS_WRITTEN))
        ):
            raise CallerRefused(
                f"{store.name_of(key)} is invalid with the fields that the caller lacks: {error}"
            )
        return completed if any(each.hidden for each in part) else checked[0]

    def _completed(self, part: Part, former: Part | None, place: str) -> bytes:
        """Encode a record or collection, putting back the values of fields that a release lacks, at every depth.

        former: the part that was under the same key or attribute before.
        place: names the row, queue or stream in messages.
        """
        if (source := self.read.get(id(part.value))) is not None:
            self._stored.add(source)
            names = source.hidden
        else:
            names = part.lacked.keys() - self._note_created(part)
            source = self._in_rows.get(id(part.value))
            if former is not None and not former.is_deleted and former.label == part.label:
                source, self._updated[former] = former, part
                self._note_update(part, former, place)
        if self._is_argument(part):
            self._inside_arguments.update(part.inner.values())
        predecessors = {} if source is None else self._predecessors(part, source, place)
        changed = {
            slot: self._completed(inner, predecessors.get(slot), place) for slot, inner in part.inner.items()
        }
        if source is not None:
            for name in sorted(names & source.used.keys()):
                changed[name] = part.used[name] = _moved(source, part, name, place)
                self._stored.update(source.inner.get(name, ()))
        return part.with_items(changed)

    def _predecessors(self, part: Part, source: Part, place: str) -> Mapping[Any, Part]:
        """Return the records and collections in the old value `source` that those in the new value `part` replace.

        They are keyed by their field, key or position. Positions are left out if the items of a list have changed.
        """
        if part.record is not None or has_same_items(part, source, self._was_read):
            return source.inner
        self._changed_lists.append((part, source, place))
        return {slot: each for slot, each in source.inner.items() if type(slot) is not int}

    def _was_read(self, part: Part) -> bool:
        return id(part.value) in self.read

    def _note_update(self, part: Part, former: Part, place: str) -> None:
        """Note the fields unknown to the leader that the caller may have meant to reset when `part` replaced `former`.

        Those are the fields in which `former` had a value, and for which the caller has sent the default.
        """
        names = self._sent_defaults(part.label) & former.used.keys()
        if self._is_argument(part):
            self._reset[former] = names, place
        else:
            # The new record keeps the stored values of the fields that the leader does not declare. Report that,
            # because the record may be a copy of an argument that was meant to reset them.
            self._note_copy(map(former.name_of, names), place)

    def _sent_defaults(self, label: str) -> set[str]:
        """Return the fields of this class that the leader lacks, and that the caller has sent."""
        if label not in self._passed_classes:
            return set()
        return {name for owner, name in self._dropped if owner == label}

    def _is_argument(self, part: Part) -> bool:
        # This object is the default of a field, which unrelated records share. So its identity does not prove that it
        # came from an argument.
        if part.is_shared and part not in self._inside_arguments:
            return False
        return part.value is not None and id(part.value) in self._argument_ids

    @cached_property
    def _passed_classes(self) -> set[str]:
        return {each.label for each in self.arguments}

    @cached_property
    def _argument_ids(self) -> set[int]:
        return {id(each.value) for each in self.arguments}

    def _set_in(self, part: Part) -> set[str]:
        """Return the fields that the leader or the caller does not declare, and that the command has set."""
        return {name for name, value in part.used.items() if (part.label, name, value) not in self._given}

    def _set_or_sent_in(self, part: Part) -> set[str]:
        """Return the fields that one release does not declare, and that the command or its caller has set."""
        names = self._set_in(part)
        if self._is_argument(part):
            names |= self._sent_defaults(part.label)
        return names

    def _unset_in(self, part: Part) -> set[str]:
        """Return the fields that one release does not declare, and that nobody has set in this new record."""
        return set() if self._was_read(part) else part.lacked.keys() - self._set_or_sent_in(part)

    def _note_created(self, part: Part) -> set[str]:
        """Record that the command has created this record or collection.

        Returns the fields that one release does not declare, and that the command or its caller has set.
        """
        names = self._set_or_sent_in(part)
        if part.label:
            self._created[part.label] = self._created.get(part.label, names) & names
        return names


def _key_text(key: Any) -> str:
    """Format a key for a message. A UUID is shown completely, so that the user can find the row and repair it."""
    return f"{key!r:.100}"


def _without(record: Record, fields: set[tuple[str, str]]) -> Record:
    """Remove these fields from a record's schema. A positional record also loses all later ones, so that none moves."""
    select = takewhile if record.in_order else filter
    return replace(
        record, fields=tuple(select(lambda each: (record.label, each.name) not in fields, record.fields))
    )


def _moved(source: Part, target: Part, name: str, place: str) -> bytes:
    """Return the encoded field `name` of the record `source`, converted for the stored type of `target`."""
    if source.record is target.record or name not in source.hidden:
        return source.used[name]
    try:
        kinds = source.lacked[name].kind, target.lacked[name].kind
        return Fitting(source.parts.stored, target.parts.stored).convert(*kinds, source.used[name])
    except KeyError, Unfit:
        raise _refusal(source, name, place) from None


def _refusal(part: Part, name: str, place: str) -> Exception:
    text = reset_text(f"`{part.name_of(name)}`", place)
    if name in part.removed:
        text += ", or finalize its removal"
    return LeaderRefused(0, text) if name in part.hidden else CallerRefused(text)
