"""`EffectsApplier`: changes the state as a call did at the leader.

Every node does this, and it runs no command of the user.
"""

import sys
from collections.abc import Iterable
from typing import Any, Final, cast, get_args

import msgspec

from ...raft.system.local_failures import is_local
from ...raft.wire.results import RecordedFailure, Results, TypedResult, listed
from ...rules import Rule
from ...state.machine.steps import Steps, advance, drain, finish
from ..declaring.metadata import waiters_of
from ..declaring.waiting import wake
from ..program.program import Program
from ..program.views import apply_change
from ..ready_made.queues import Job, Queue
from ..store.changes import (
    CatalogChange,
    Change,
    EventEmitted,
    JobAdded,
    KeyUsed,
    QueriesWoken,
    RecordsImported,
    RecordsReturned,
    RowsWritten,
    TableCleared,
    TimerCancelled,
    TimeRead,
    TimerFailed,
    TimerFired,
    TimerRepeats,
    TimerSet,
    TimerTyped,
    TypeAgreed,
)
from ..store.effects import Effects, RangeItem, RowRange, decode_items
from .before_catalog import ChangesBeforeCatalog, unreadable
from .imports import apply_import

_ENCODE: Final = msgspec.msgpack.Encoder().encode
_OF_CATALOG: Final = frozenset(get_args(CatalogChange))
_OF_RECORDS: Final = (RecordsImported, RecordsReturned)
_DECIDING: Final = frozenset((KeyUsed, RecordsImported, RecordsReturned))
"""The changes that decide the outcome of a call when they are applied."""


class EffectsApplier:
    """Applies the effects that the leader has recorded to the state of this node.

    Any error here means that this node cannot follow the others. It must never become the outcome of a call.
    """

    def __init__(self, program: Program) -> None:
        self._program: Final = program
        self._tables: Final = program.stores
        self._database: Final = program.database
        self._usability: Final = program.usability
        self._before_catalog: Final = ChangesBeforeCatalog(program)
        """Applies changes until the log has recorded the program's objects and types in a `Catalog`.

        Each change checks whether the log has one, because any entry can add or remove it.
        """

    def start(self, effects: Effects) -> object:
        """Apply the effects, and return the outcome of their call.

        Raises `steps.Unfinished` with the remaining work if they are too many for one step.
        """
        changes = effects.changes
        # Observers of the database check that this release can use newly written rows.
        # That check takes further steps, so it rules out the fast paths below.
        is_one_step = not self._database.observers
        # This is a fast path for the usual command, which only writes rows of one attribute.
        if is_one_step and len(changes) == 1 and type(changes[0]) is RowsWritten:
            self._write(changes[0])
            return _outcome_of(effects)
        if (
            is_one_step
            and len(changes) == 2
            and type(changes[0]) is TimerFired
            and type(changes[1]) is RowsWritten
        ):
            # This is a fast path for a timer whose command only writes rows of one attribute.
            self._fire(changes[0])
            self._write(changes[1])
            self._program.timers.end_firing()
            return _outcome_of(effects)
        if changes and isinstance(changes[0], _OF_RECORDS):
            return advance(apply_import(self._program, changes[0], changes[1:], self._apply_all))
        return advance(self._steps(effects))

    def _steps(self, effects: Effects) -> Steps[object]:
        key: KeyUsed | None = None
        for change in effects.changes:
            if type(change) is KeyUsed:
                key = change
            elif type(change) in _OF_CATALOG:
                yield from apply_change(self._program, cast(CatalogChange, change))
            else:
                yield self._apply(change)
                if self._usability.unread:
                    yield from self._usability.read_written()
        self._program.timers.end_firing()
        if key is None:
            return _outcome_of(effects)
        if key.is_new:
            return self._program.keys.keep(key, _results_of(effects))
        return self._program.keys.repeated(key)

    def migrate(self, items: list[Effects]) -> Steps[None]:
        """Apply the effects of migrations."""
        for effects in drain(items):
            yield from self._apply_all(effects.changes)

    def apply_ranges(self, items: Iterable[RangeItem]) -> Steps[None]:
        """Apply what the leader has logged outside of any call: copies of its rows, and schema changes."""
        for item in items:
            if isinstance(item, RowRange):
                self._replace(item)
            elif isinstance(item, TypeAgreed):
                yield from self._apply_all([item])
            else:
                yield from self._apply_all(item.changes)

    def _replace(self, rows: RowRange) -> None:
        store = self._tables.get((rows.owner, rows.attribute))
        if store is not None:
            store.end_set_up()
        if self._database.replace(rows) and store is not None:
            waiters_of(store.replica).wake()

    def _apply_all(self, changes: Iterable[Change]) -> Steps[None]:
        for change in changes:
            if isinstance(change, CatalogChange):
                yield from apply_change(self._program, change)
            else:
                yield self._apply(change)
                yield from self._usability.read_written()

    def _apply(self, change: Change) -> int:
        """Make one change. Returns the number of items that it has handled, as a measure of its work."""
        replicas = self._program.objects
        timers = self._program.timers
        match change:
            case RowsWritten():
                return self._write(change)
            case TimerFired():
                self._fire(change)
            case TimeRead():
                timers.reach_time(change.now_ns, change.age_ns)
            case JobAdded():
                queue = cast(Queue, replicas[change.queue])
                queue.insert(Job(change.id, change.value), change.is_delayed)
            case EventEmitted():
                self._emit(change)
            case TimerSet():
                timers.insert(change.id, change.due_ns, change.call, change.lag_ns)
            case TimerRepeats():
                timers.repeat(change)
            case TimerTyped():
                self._program.timer_types.add(change)
            case TimerFailed():
                self._program.schedules.keep(change, timers.now_ns)
            case TimerCancelled():
                timers.cancel(change.id)
            case QueriesWoken():
                if change.owner in replicas:
                    waiters_of(replicas[change.owner]).wake(change.woken)
            case TableCleared():
                self._clear(change)
            case _:
                raise AssertionError("it decides the outcome of a call, or may need several steps")
        return 1

    def _fire(self, change: TimerFired) -> None:
        call = self._program.timers.begin_firing(change.id)
        if not change.is_executed:
            self._execute_timer(call)

    def _execute_timer(self, call: bytes) -> None:
        """Execute a timer that calls one of totora's own objects.

        An error that all nodes get is ignored, because the call has no caller, and the error is logged already.
        """
        outer = sys.exception()
        try:
            finish(self._program.stored.execute_timer(call))
        except Exception as error:
            if is_local(error, Rule.EFFECTS, outer):
                raise

    def _write(self, change: RowsWritten) -> int:
        if self._database.catalog is None:
            self._before_catalog.require_kept((change.owner, change.attribute))
        try:
            return self._database.write(change)
        except ValueError as error:
            raise unreadable(f"a key of {change.owner}.{change.attribute}") from error

    def _clear(self, change: TableCleared) -> None:
        if self._database.catalog is None:
            self._before_catalog.require_kept((change.owner, change.attribute))
        self._database.clear(change)

    def _emit(self, change: EventEmitted) -> None:
        if self._database.catalog is None:
            self._before_catalog.emit(change)
            return
        self._database.emit(change)
        declared = self._program.release.places.get((change.owner, change.stream))
        if declared is not None:  # No query can wait for a stream that this release lacks.
            wake(declared.replica, declared.log)


def known_outcomes(items: list[bytes]) -> list[object] | None:
    """Return the outcomes that `EffectsApplier.start` will return for these encoded effects.

    Returns None if one of them depends on the state.
    """
    outcomes: list[object] = []
    for effects in decode_items(listed(items)):
        if effects is None or not _DECIDING.isdisjoint(map(type, effects.changes)):
            return None
        outcomes.append(_outcome_of(effects))
    return outcomes


def _outcome_of(effects: Effects) -> Any:
    if effects.raised is not None:
        return RecordedFailure(effects.raised)
    if not isinstance(effects.result, bytes):
        return effects.result
    return (
        msgspec.Raw(effects.result) if effects.typed is None else TypedResult(effects.result, effects.typed)
    )


def _results_of(effects: Effects) -> Results:
    value = effects.result if isinstance(effects.result, bytes) else _ENCODE(effects.result)
    return Results(1, listed([value]), () if effects.raised is None else (effects.raised,))
