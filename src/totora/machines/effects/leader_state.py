"""`LeaderState`: the state after all commands that this leader has executed, including those that are not applied yet.

It never changes the applied state. So queries and snapshots know nothing of it, and it can be dropped at any time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from heapq import heappop, heappush
from types import SimpleNamespace
from typing import Any, Final

import msgspec

from ...core.rules import Rule
from ...core.version_numbers import library_of
from ...errors import EntryTooLarge
from ...schema.catalog import VALUES
from ...schema.interface import CallMatch
from ..builtin.queues import Queue
from ..classes.events import COUNTERS as EVENT_COUNTERS
from ..classes.events import event_logs_of
from ..classes.metadata import name_of_call
from ..classes.timers import COUNTERS as TIMER_COUNTERS
from ..classes.timers import OWN_IDS, next_run
from ..program.program import Program
from ..store.changes import (
    Change,
    EventEmitted,
    JobAdded,
    Name,
    RowsWritten,
    TableCleared,
    TimerCancelled,
    TimerRepeats,
    TimerSet,
    TimerTyped,
    TypeAgreed,
)
from ..store.containers.rows import CHUNK_MAX
from ..store.effects import Effects, checked_item
from ..transactions.draft import Draft, Encoded, RowStore
from ..transactions.group import Owner
from ..transactions.indexes.unique import require_unique
from ..transactions.transaction import Transaction
from ..values.parts import Parts
from .agreement import Agreement
from .callers import result_for
from .hidden_fields import HiddenFields

EFFECTS_BYTES_MAX: Final = 1 << 30
"""The limit for the effects of one request. Every node keeps them in memory until they are complete."""

_ENCODE: Final = msgspec.msgpack.Encoder().encode


class LeaderState:
    """Create it when all earlier commands are applied. One thread at a time may then use it, while the node applies more.

    That is safe, because it has its own copy of all that later entries change, or notes each such change before it is applied.

    rows: its own version of the database.
    counters: the latest IDs, positions and time, by the `id` of their owner.
    timers: those that were set (with their time and call) or removed (None) since `settle`.
    keys: the idempotency keys that were used since then.
    changes: those of the current call. command: its name. is_timer: a timer has made it.
    caller: how that call differs in the release that has sent it, such as the fields that it lacks; None: not at all.
    size_bytes: of all changes so far. room_bytes: how much the current request may add.
    is_uncertain: it has the rows of an import that the nodes may still refuse (`imports`), or the failure of an interrupted
        call. No later call can use it.
    is_changing: it has only a part of a transaction, which its `changes` may contain completely. An error now stops the node.
    """

    def __init__(self, program: Program, rules: int) -> None:
        self.program: Final = program
        self._rules: Final = rules
        self._names: Final[Mapping[RowStore, tuple[str, str]]] = {
            store: name for name, store in program.stores.items()
        }
        for store in program.stores.values():
            store.end_set_up()
        self.rows: Final = program.database.version()
        self.counters: Final = {
            id(owner): SimpleNamespace(**{name: getattr(owner, name) for name in names})
            for owner, names in _counted(program)
        }
        self.timers: Final[dict[int, tuple[int, bytes] | None]] = {}
        self._periods: Final[dict[int, int]] = {}
        self._typed: Final[dict[str | int, int]] = {}
        """The first timer that this leader has set for each command, and each repeating one by its ID."""
        self._partial: Final[dict[int, bytes]] = {}
        """The partial schemas of timers since `settle`."""
        self.records_types: Final = library_of(program.group.version) >= Rule.SET_ASIDE
        self._candidates: Final[list[tuple[int, int]]] = []
        self.keys: Final[set[str]] = set()
        self.changes: list[Change] = []
        self.caller: CallMatch | None = None
        self.command, self.is_timer = "", False
        self._hidden = frozenset[tuple[str, str]]()
        self._agreement: Agreement | None = None
        self.size_bytes, self.room_bytes = 0, EFFECTS_BYTES_MAX
        self.is_uncertain = self.is_changing = False

    def check_types(
        self, version: int, do_members_agree: Callable[[], bool | None], first: Sequence[Change] = ()
    ) -> None:
        """Store only values of the agreed types from now on. See `Agreement`."""
        self._agreement = Agreement(self.program, version, do_members_agree, self.rows, first)
        self._hidden |= {(label, "") for labels in self._agreement.hidden.values() for label in labels}

    def take_types(self) -> list[TypeAgreed]:
        """The changes of the agreed types that are due without a command. The caller must append them."""
        assert self._agreement is not None, "the types are checked"
        self._agreement.adopt_version()
        self._agreement.note_common_types()
        taken = self._agreement.pending.copy()
        self._agreement.pending.clear()
        return taken

    def settle(self) -> None:
        """All its commands are applied, so the applied state has their timers and keys."""
        self.timers.clear()
        self._periods.clear()
        self._partial.clear()
        self._candidates.clear()
        self.keys.clear()

    def new_transaction(self, own: Owner) -> Transaction:
        is_usual = self.caller is None and not self._hidden
        return (RecordedTransaction if is_usual else CheckedTransaction)(self, own, self._rules)

    @property
    def lacked(self) -> frozenset[tuple[str, str]]:
        """The fields that this program or the current caller lacks, for `Parts`."""
        return self._hidden | self.caller.lacked if self.caller else self._hidden

    def hidden_fields(self) -> HiddenFields | None:
        """For a new transaction; None: it needs none."""
        if not self.lacked:
            return None
        return HiddenFields(
            lambda store: self.parts(self._names.get(store, ("", ""))), self.rows, self._in_rows
        )

    @cached_property
    def _in_rows(self) -> set[str]:
        """The names of the classes that rows may have."""
        places = (each for each in self.program.release.places.values() if each.store is not None)
        return {each.label for place in places for each in place.attribute.schema.records}

    @property
    def is_deploying(self) -> bool:
        """Whether a member is known to have other stored types."""
        return self._agreement is not None and self._agreement.do_members_agree() is False

    def imported(self, place: Name, values: list[bytes], *, is_set: bool) -> list[bytes]:
        assert self._agreement is not None, "the types are checked"
        return self._agreement.imported(place, values, is_set=is_set)

    def parts(self, place: Name) -> Parts:
        assert self._agreement is not None, "the types are checked"
        return self._agreement.parts(place, self.lacked)

    def timer(self, id: int) -> tuple[int, bytes] | None:
        """The time and the call of a pending timer."""
        if id in self.timers:
            return self.timers[id]
        applied = self.program.timers
        due_ns, call = applied.dues.get(id), applied.calls.get(id)
        return None if due_ns is None or call is None else (due_ns, call)

    def read_timer(self, id: int, call: bytes) -> tuple[bytes, CallMatch | None]:
        """See `TimerTypes.read`."""
        types = self.program.timer_types
        is_single = id >= OWN_IDS or id in self._partial or id in types.single
        if self._typed.get(id if is_single else name_of_call(call), id + 1) <= id:
            return call, None
        return types.read(id, call, self.program.interface, self._partial.get(id, b""))

    def with_timer_types(self, changes: list[Change], partial: Sequence[TimerTyped] = ()) -> list[Change]:
        """The changes of a transaction, and the types of its timers unless this leader has recorded them."""
        types: dict[str | int, Change] = {}
        for change in changes if self.records_types else ():
            if isinstance(change, TimerSet | TimerRepeats):
                name = name_of_call(change.call)
                key = change.id if change.id >= OWN_IDS else name
                # The type of a repeating timer is forgotten after its end.
                is_new = key not in types and (key != name or key not in self._typed)
                if is_new and (schema := self.program.stored.commands[name].schema) is not None:
                    types[key] = TimerTyped(change.id, name, _ENCODE(schema))
        return [*changes, *types.values(), *partial]

    def postpone_timer(self, id: int, due_ns: int, call: bytes) -> None:
        """Set a timer again that the current call has removed."""
        self.commit([TimerSet(id, due_ns, call, 0)], [], {})

    def repeat_timer(self, id: int, due_ns: int, call: bytes, now_ns: int) -> None:
        """Set the next run of the timer that the current call has removed, if it has a period."""
        if period_ns := self._periods.get(id) or self.program.schedules.periods.get(id):
            self.keep([next_run(id, due_ns, call, period_ns, now_ns)], [], {})

    def earliest_timer(self, id: int, due_ns: int) -> int:
        """The timer to fire for an entry of this one. Entries come in the order of the applied timers.

        A command may have set an earlier one since. This one then remains a candidate for the following entries.
        """
        candidates = self._candidates
        heappush(candidates, (due_ns, id))
        while True:
            earliest_ns, earliest = heappop(candidates)
            if (earliest_ns, earliest) == (due_ns, id) or (
                (found := self.timer(earliest)) is not None and found[0] == earliest_ns
            ):
                return earliest

    def commit(
        self, changes: list[Change], encoded: list[tuple[Draft, Encoded]], staged: dict[Any, Any]
    ) -> None:
        """Add a transaction. Raises InvalidRequest, EntryTooLarge or VersionTooNew, and then changes nothing."""
        size_bytes = len(checked_item(Effects(changes))) if changes else 0
        written: list[Change] = []
        # The rows of a copy of an object are not stored.
        encoded = [each for each in encoded if each[0].store in self._names]
        if (agreement := self._agreement) is not None:
            encoded = [
                (draft, agreement.rows(self._names[draft.store], draft, rows)) for draft, rows in encoded
            ]
            agreement.check(changes)
        changed: list[tuple[Draft, Encoded]] = []
        for draft, all_rows in encoded:
            rows = draft.changed(all_rows, before := self.rows[draft.store.table])
            if not (rows or draft.removed) and draft.rows is before and before.derived is None:
                continue
            if draft.store.codec.has_hooks and self.program.database.catalog is not None:
                draft.require_read_as_stored(rows, before)
            if before.derived is not None:
                waiting = agreement.waiting_fields(self._names[draft.store]) if agreement else ()
                require_unique(before, draft, rows, waiting)
            size_bytes += self._describe(draft, rows, written)
            changed.append((draft, rows))
        if size_bytes > self.room_bytes:
            raise EntryTooLarge(size_bytes, max(0, self.room_bytes), "what the command changes")
        self.is_changing = True
        self.size_bytes += size_bytes
        if agreement is not None and agreement.pending:
            self.changes += agreement.pending
            agreement.pending.clear()
        self.changes += written
        self.keep(changes, changed, staged)
        self.is_changing = False

    def keep(
        self, changes: list[Change], encoded: list[tuple[Draft, Encoded]], staged: dict[Any, Any]
    ) -> None:
        """Let later transactions see this one."""
        for draft, rows in encoded:
            self.rows[draft.store.table] = draft.applied_to(self.rows[draft.store.table], rows)
        for change in changes:
            if type(change) is TimerSet:
                self.timers[change.id] = change.due_ns, change.call
                heappush(self._candidates, (change.due_ns, change.id))
            elif type(change) is TimerRepeats:
                due_ns = (
                    min(change.due_ns, pending[0]) if (pending := self.timer(change.id)) else change.due_ns
                )
                self.timers[change.id], self._periods[change.id] = (due_ns, change.call), change.period_ns
                heappush(self._candidates, (due_ns, change.id))
            elif type(change) is TimerTyped and change.is_partial:
                self._partial[change.id] = change.schema
                self._typed.pop(change.id, None)
            elif type(change) is TimerTyped:
                self._typed[change.id if change.id >= OWN_IDS else change.command] = change.id
            elif type(change) is TimerCancelled:
                self.timers[change.id] = None
        if staged:
            self.counters.update((key, value) for key, value in staged.items() if key in self.counters)
        self.changes += changes

    def _describe(self, draft: Draft, encoded: Sequence[tuple[Any, Any]], changes: list[Change]) -> int:
        """Add the changes of a draft. Returns their size."""
        name = self._names[draft.store]
        if draft.is_cleared:
            changes.append(TableCleared(*name))
        elif draft.removed:
            encoded = [*{key: None for key in draft.removed if key not in draft.written}.items(), *encoded]
        keys, rows = zip(*encoded, strict=True) if encoded else ((), ())
        size_bytes = 0
        for start in range(0, len(keys), CHUNK_MAX):  # A node applies each part in one step.
            part = _ENCODE(keys[start : start + CHUNK_MAX]), _ENCODE(rows[start : start + CHUNK_MAX])
            changes.append(RowsWritten(*name, msgspec.Raw(part[0]), msgspec.Raw(part[1])))
            size_bytes += len(part[0]) + len(part[1])
        return size_bytes


class RecordedTransaction(Transaction):
    """A transaction that reads a `LeaderState`, and commits to that. `CurrentCall.rows` must have its rows."""

    __slots__ = ("_state",)

    is_recorded = True

    def __init__(self, state: LeaderState, own: Owner, rules: int) -> None:
        super().__init__(own, True, rules)
        self._state: Final = state

    def counters_of(self, owner: object) -> object:
        return self._state.counters[id(owner)]

    def has_timer(self, id: int, applied: Mapping[int, bytes]) -> bool:
        return self._state.timer(id) is not None

    def add(self, change: Change, effect: Any, values: tuple[Any, ...]) -> None:
        self._added.append(change)

    def commit(self, encoded: list[tuple[Draft, Encoded]]) -> None:
        self._state.commit(self._added and self._state.with_timer_types(self._added), encoded, self.staged)


class CheckedTransaction(RecordedTransaction):
    """The transaction if the caller has another release, or the leader lacks stored fields.

    It fails unless the caller can read its result, and it resets no field that one of them lacks.
    """

    def __init__(self, state: LeaderState, own: Owner, rules: int) -> None:
        super().__init__(state, own, rules)
        self._fields: Final = state.hidden_fields()
        self._sent: object = None
        if self._fields is not None:
            self.new_draft = self._fields.new_draft

    def _parts_of_call(self, name: str) -> Parts:
        schema = self._state.program.interface.calls[name].arguments
        return Parts(schema, schema, self._state.lacked)

    def execute(self, function: Callable[..., Any], values: tuple[Any, ...] = ()) -> Any:
        state = self._state
        if self._fields and values[1:] and (parts := self._parts_of_call(state.command)).is_needed:
            self._fields.arguments.extend(parts.of_value((state.command, *values[1:])))
        result = super().execute(function, values)
        if state.caller is not None and state.caller.result is not None:
            result_for(state.caller, result)
        return result

    def sends(self, value: object) -> None:
        self._sent = value

    def add(self, change: Change, effect: Any, values: tuple[Any, ...]) -> None:
        """Take messages apart now, because the command may change their objects afterwards."""
        super().add(change, effect, values)
        if self._fields and isinstance(change, TimerSet | TimerRepeats):
            if (parts := self._parts_of_call(name_of_call(change.call))).is_needed:
                self._fields.timers.append((change, parts.of(change.call, self._sent)))
        elif self._fields and isinstance(change, EventEmitted | JobAdded):
            if isinstance(change, JobAdded):
                parts, data = self._state.parts((change.queue, VALUES)), change.value
            else:
                parts, data = self._state.parts((change.owner, change.stream)), change.event
            if parts.is_needed:
                self._fields.messages.append((change, parts.of(data, self._sent)))

    def commit(self, encoded: list[tuple[Draft, Encoded]]) -> None:
        state, partial = self._state, list[TimerTyped]()
        if self._fields is not None:
            self._fields.complete(encoded)
            if not state.is_timer:  # It could never be sent again by another release.
                self._fields.require_complete_jobs()
            if state.records_types:
                partial += self._fields.partial_timers()
        state.commit(state.with_timer_types(self._added, partial), encoded, self.staged)


def _counted(program: Program) -> Iterator[tuple[object, tuple[str, ...]]]:
    """Everything for which a transaction may call `staged`."""
    yield program.timers, TIMER_COUNTERS
    for replica in program.listed.values():
        if isinstance(replica, Queue):
            yield replica, ("last",)
        for log in event_logs_of(replica):
            yield log.history(replica), EVENT_COUNTERS
