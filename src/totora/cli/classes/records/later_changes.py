"""`LaterChanges`: which records the log has assigned or deleted since a point (docs/appendix/design/transactions.md#undo).

The present values cannot tell that. A record that is missing may have been added again, and deleted on purpose.

The entries come from a backup, then from the nodes with the longest logs. The replay of an undo supplies what the log lacks:
the keys that `clear()` has deleted, and the outcome of an undo or import with ready-made objects. An import replays nothing,
and counts such an entry as a write.

An import of lines from an earlier state cannot let the user choose. So it overwrites a row that was only fetched, and
warns.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Any, Final, NamedTuple

import msgspec

from ....classes.declaring.idempotency import KEYS
from ....classes.declaring.metadata import is_ready_made
from ....classes.declaring.timers import TIMERS
from ....classes.objects import Objects
from ....classes.program.records.records import RECORDS, decode_undo
from ....classes.program.records.sources import NO_KEY, CounterSource, DictSource, Source
from ....classes.program.records.uploads import Uploads
from ....classes.ready_made.leases import RENEWAL
from ....classes.store.changes import (
    Change,
    EventEmitted,
    JobAdded,
    KeyUsed,
    Name,
    NameRemoved,
    RecordsImported,
    RecordsReturned,
    RowsWritten,
    TableCleared,
    TimerCancelled,
    TimerFired,
    TimerRepeats,
    TimerSet,
    ValueStored,
)
from ....classes.store.effects import Effects, NotedEffects
from ....raft.core.batch import Batch, Kind
from ....raft.wire.object_entries import name_of_call
from ....rules import Rule
from ....schema.models import encode
from ....types import LogIndex
from ....version_numbers import program_of
from ...inspection.calls import Call, CallReader
from ...support.text import escape
from ..inspection.pairing import EffectsOfCalls
from .history import History
from .mistake import Mistake
from .scans import Calls
from .touches import Touch, Touches

MIGRATION: Final = "a migration"
UNDO: Final = f"{RECORDS}.undo"

_LEADER: Final = "the leader"
_ITEMS: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_DECODE: Final = msgspec.msgpack.decode
_NO_CONFLICTS: Final = encode([])


class _Touched(NamedTuple):
    """A record that an entry has assigned, deleted or fetched.

    name: the object and the attribute that have the record.
    key: its key, or None for all keys.

    The other fields are those of `Touch`.
    """

    name: Name
    key: bytes | None
    is_deleted: bool
    returns_to: LogIndex = 0
    is_fetch: bool = False


class Tally(dict[str, Calls]):
    """Counts the calls of each command, and keeps the entries of the first and the last one."""

    def add(self, command: str, entry: LogIndex) -> None:
        self.add_calls(Calls(command, 1, entry, entry))

    def add_calls(self, calls: Calls) -> None:
        known = self.get(calls.command, calls._replace(number=0))
        first = min(known.first, calls.first)
        last = max(known.last, calls.last)
        self[calls.command] = Calls(calls.command, known.number + calls.number, first, last)


def entries_text(calls: Calls) -> str:
    if calls.first == calls.last:
        return f"entry {calls.first:,}"
    return f"entries {calls.first:,} to {calls.last:,}"


def calls_text(calls: Calls) -> str:
    number = "" if calls.number == 1 else f"{calls.number:,} calls of "
    return f"{number}{escape(calls.command)} in {entries_text(calls)}"


class LaterChanges:
    """Reads the log after the entry `at`, and stores in `touches` which records each entry has written or fetched.

    mistake: the entries to undo, or None if the user has named none.

    index: the last entry that was read.
    gap: why changes may have been missed, or None if all were seen.
    is_incomplete: the reason for `gap` is that entries are missing.
    undone: the calls to undo.
    lasting: what those calls have done besides writing records, and how often. That cannot be undone.
    unnoted_until: the last later command whose feature level does not log unchanged keys, or 0 if there is none.
    undos: the last entry of each undo, by the ID that its chunks share.
    """

    def __init__(self, whole: Objects, touches: Touches, at: LogIndex, mistake: Mistake | None) -> None:
        self._sources: Final = {each.name: each for each in whole.program.records.sources()}
        self._own_objects: Final = {
            name for name, each in whole.listed.items() if not is_ready_made(type(each))
        }
        self._touches: Final = touches
        self._mistake: Final = mistake
        self._effects: Final = EffectsOfCalls()
        self._calls: Final = CallReader()
        self._uploads: Final = Uploads()
        self._last_batch: LogIndex = 0
        self._version_at_end = 0
        self._undone_writers: Final[set[str]] = set()
        self.at: Final = at
        self.index = at
        self.gap: str | None = None
        self.is_incomplete = False
        self.undone: Final = Tally()
        self.lasting: Final = Counter[str]()
        self.unnoted_until: LogIndex = 0
        self.undos: Final[dict[bytes, LogIndex]] = {}

    @property
    def undone_version(self) -> int:
        """The program version after the entries to undo, if only migrations among them wrote records, and otherwise 0.

        A user who undoes a migration wants the unmigrated values back. So they count as values of this version, and are
        not refused for having missed that migration.
        """
        return self._version_at_end if self._undone_writers == {MIGRATION} else 0

    def warnings(self) -> Iterator[str]:
        """Yield the warnings to print before the selected entries are undone."""
        if self.unnoted_until:
            yield (
                f"up to entry {self.unnoted_until:,}, the log has the feature level of an earlier totora: if a command there has "
                "assigned the value that a record or a field had, or deleted a missing one, that conflict cannot be seen"
            )
        if version := self.undone_version:
            yield f"this undoes the migration to version {version}, which does not run again"

    async def follow(self, history: History) -> None:
        """Read the entries that have been committed since the last call of this method.

        Only entries that the first call reads can belong to those that are undone.
        """
        end = await history.end()
        async for batch in history.batches(self.index + 1, end, has_begun=bool(self._last_batch)):
            if batch.last_index > self._last_batch:
                self._last_batch = batch.last_index
                self._read(batch)
        self._require_reached(end + 1)
        if self._mistake is not None:
            self._mistake.end_at(self.index)

    def _require_reached(self, index: LogIndex) -> None:
        if index > self.index + 1:
            self.gap = f"the log no longer has the entries {self.index + 1:,} to {index - 1:,}"
            self.is_incomplete = True
            self.index = index - 1

    def _read(self, batch: Batch) -> None:
        self._effects.add(batch)
        if batch.last_index <= self.index:
            return
        self._require_reached(batch.first_index)
        if self._mistake is not None:
            self._mistake.pass_batch(batch)
        if migrations := self._effects.migrations:
            changes = [change for each in migrations for change in each.changes]
            is_undone = self._is_undone(batch.first_index, "", MIGRATION)
            if is_undone:
                self._version_at_end = program_of(batch.machine_version)
                self.undone.add(MIGRATION, batch.first_index)
                self.lasting.update(_lasting(changes))
            self._note(batch.first_index, MIGRATION, self._of_changes(changes), is_undone=is_undone)
        if changes := self._effects.own_changes:
            self._note(batch.first_index, _LEADER, self._of_changes(changes), is_undone=False)
        calls = map(bytes, batch.payloads()) if batch.kind == Kind.ENTRIES else ()
        for index, call in enumerate(calls, batch.first_index):
            if index > self.index:
                self._read_call(index, call, batch.rules)
        self.index = batch.last_index

    def _is_undone(self, index: LogIndex, owner: str, command: str) -> bool:
        return self._mistake is not None and self._mistake.includes(index, owner, command)

    def _read_call(self, index: LogIndex, data: bytes, rules: int) -> None:
        effects = self._effects.of(index)
        call = self._calls.read(data) or Call("", "")
        name = f"{call.object}.{call.command}"
        is_undone = name != RENEWAL and self._is_undone(index, call.object, call.command)
        touched = self._of_call(data) if effects is None else self._of_effects(effects)
        if name == UNDO:
            touched = chain(touched, self._of_undo(index, data, effects))
        is_certain = call.object != RECORDS or _has_outcome(effects)
        has_touched = self._note(index, name, touched, is_undone=is_undone, is_certain=is_certain)
        if is_undone:
            self.undone.add(name, index)
            if effects is not None:
                self.lasting.update(_lasting(effects.changes))
            elif not has_touched and call.object != RECORDS:
                self.lasting[f"calls of {name}"] += 1
        elif (
            self.undone
            and rules < Rule.UNCHANGED_KEYS
            and _has_run(effects, is_own_call=call.object in self._own_objects)
        ):
            self.unnoted_until = index

    def _note(
        self,
        index: LogIndex,
        command: str,
        touched: Iterable[_Touched],
        *,
        is_undone: bool,
        is_certain: bool = True,
    ) -> bool:
        """Store the records that an entry has written or fetched in `touches`, and return whether there were any."""
        has_touched = False

        def known() -> Iterator[tuple[Source, bytes | None, Touch]]:
            nonlocal has_touched
            for each in touched:
                # A row that an entry to undo has only fetched is unchanged, so there is nothing to take back.
                if each.is_fetch and is_undone:
                    continue
                if source := self._sources.get(each.name):
                    has_touched = True
                    touch = Touch(
                        index,
                        command,
                        each.is_deleted,
                        is_undone,
                        each.returns_to,
                        is_certain,
                        each.is_fetch,
                    )
                    yield source, each.key, touch
                elif is_undone:
                    self.lasting[
                        f"writes of {'.'.join(filter(None, each.name))}, which these objects lack"
                    ] += 1

        try:
            self._touches.add(known())
        except ValueError, LookupError, TypeError:
            self.gap = f"these objects cannot read entry {index:,}"
        if has_touched and is_undone:
            self._undone_writers.add(command)
        return has_touched

    def _row_key(self, name: Name, key: bytes) -> bytes:
        """Convert a row's key from its encoding in the log to the encoding that identifies a record here."""
        source = self._sources.get(name)
        if source is None or source.key_hint is None:
            return NO_KEY
        return encode(source.decode_key(key))

    def _noted_keys(self, name: Name, keys: Iterable[bytes]) -> Iterator[bytes]:
        """Convert the keys that a command has assigned, deleted or fetched without a change, as `_row_key` does.

        A command may try to delete a key that the type of the table refuses. No record has that, so it is left out.
        """
        for key in keys:
            with suppress(ValueError, TypeError):
                yield self._row_key(name, key)

    def _of_effects(self, effects: Effects) -> Iterator[_Touched]:
        for note in effects.unchanged if isinstance(effects, NotedEffects) else ():
            name = note.owner, note.attribute
            yield from (_Touched(name, key, True) for key in self._noted_keys(name, note.deleted))
            yield from (_Touched(name, key, False) for key in self._noted_keys(name, note.assigned))
            if note.fetched is None:
                yield _Touched(name, None, False, is_fetch=True)
            else:
                fetched = self._noted_keys(name, map(bytes, _ITEMS(note.fetched)))
                yield from (_Touched(name, key, False, is_fetch=True) for key in fetched)
        yield from self._of_changes(effects.changes)

    def _of_changes(self, changes: Iterable[Change]) -> Iterator[_Touched]:
        for change in changes:
            if isinstance(change, TableCleared | ValueStored | NameRemoved):
                yield _Touched((change.owner, change.attribute), None, True)
            elif isinstance(change, TimerFired) and not change.is_executed:
                # The entry does not say which command the timer has called, so assume that it has written every
                # counter. Counters are the only built-in objects with records that a timer can call.
                counters = (name for name, each in self._sources.items() if isinstance(each, CounterSource))
                yield from (_Touched(name, NO_KEY, False) for name in counters)
            elif isinstance(change, RecordsImported | RecordsReturned) and not change.conflicts:
                yield from (
                    _Touched(change.names[each.source], each.key, False) for _, each in change.changes
                )
            elif isinstance(change, RowsWritten):
                name = change.owner, change.attribute
                for key, row in zip(_ITEMS(change.keys), _DECODE(change.rows), strict=True):
                    yield _Touched(name, self._row_key(name, bytes(key)), row is None)

    def _of_undo(self, index: LogIndex, call: bytes, effects: Effects | None) -> Iterator[_Touched]:
        """Collect a chunk of an undo. After the last, yield its records, each with the entry that it takes back.

        If the log lacks some of the chunks, the undo counts like any other write.
        """
        _, id, offset, piece, is_last = _DECODE(call)
        whole = self._uploads.joined(id, offset, piece, is_last)
        if not whole or (effects is not None and effects.result != _NO_CONFLICTS):
            return
        self.undos[id] = index
        _, names, records = decode_undo(whole)
        for each in records:
            # If this undo takes back an entry from before the part of the log that is read, treat it as an ordinary
            # write.
            returns_to = each.before_entry if each.before_entry > self.at else 0
            yield _Touched(names[each.source], each.key, each.is_deleted, returns_to)

    def _of_call(self, call: bytes) -> Iterator[_Touched]:
        """Yield the records that a call without logged effects, which every node executes, may have written.

        The call counts even if its condition has failed, because the log lacks its outcome.
        """
        owner, _, command = name_of_call(call).rpartition(".")
        source = self._sources.get((owner, ""))
        values: list[Any] = _DECODE(call)[1:] if source or owner in (KEYS, RECORDS) else []
        if owner == KEYS:
            yield from self._of_call(values[2])
        elif (owner, command) == (RECORDS, "write"):
            yield from (_Touched(tuple(values[1][position]), key, False) for position, key, *_ in values[2])
        elif isinstance(source, DictSource):
            is_deleted = command == "delete" or (command == "swap" and values[2] is None)
            yield _Touched(source.name, encode(values[0]), is_deleted)
        elif source is not None:
            key = NO_KEY if isinstance(source, CounterSource) else values[0]
            yield _Touched(source.name, key, command == "remove")
        elif owner in self._own_objects or (self._own_objects and (owner, command) == (TIMERS, "fire")):
            self.gap = "the log lacks the changes of commands that every node executes"


def _has_outcome(effects: Effects | None) -> bool:
    """Whether the log shows if an import or an undo has succeeded.

    It does not for the records of ready-made objects, which are checked only when the entry is applied.
    """
    return effects is not None and not any(
        isinstance(each, RecordsImported | RecordsReturned) for each in effects.changes
    )


def _has_run(effects: Effects | None, *, is_own_call: bool) -> bool:
    """Whether a command of the user has succeeded, for a client or for a timer."""
    if effects is None:
        return False
    is_timer = any(isinstance(each, TimerFired) and each.is_executed for each in effects.changes)
    is_retry = any(isinstance(each, KeyUsed) and not each.is_new for each in effects.changes)
    return (is_own_call or is_timer) and effects.raised is None and not is_retry


def _lasting(changes: Iterable[Change]) -> Iterator[str]:
    for change in changes:
        if isinstance(change, JobAdded):
            yield f"jobs put into {change.queue}"
        elif isinstance(change, EventEmitted):
            yield f"events of {change.owner}.{change.stream}"
        elif isinstance(change, TimerSet | TimerRepeats):
            yield "timers set"
        elif isinstance(change, TimerCancelled):
            yield "timers cancelled"
        elif isinstance(change, KeyUsed) and change.is_new:
            yield "idempotency keys used"
