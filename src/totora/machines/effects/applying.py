"""`EffectsApplier`: changes the state as a call did at the leader. Every node does this, and it runs no command of the user."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Any, Final, cast, get_args

import msgspec

from ...core.rules import Rule
from ...errors import ConfigurationError
from ...schema.fitting import Fitting, Unfit, without_removed
from ...schema.schema import Schema
from ...wire.results import RecordedFailure, Results, TypedResult, listed
from ..builtin.queues import Job, Queue
from ..classes.events import event_log_at, event_schema
from ..classes.metadata import waiters_of
from ..classes.waiting import wake
from ..program.program import Program
from ..program.views import apply_change
from ..store.changes import (
    CatalogChange,
    Change,
    EventEmitted,
    JobAdded,
    KeyUsed,
    QueriesWoken,
    RecordsImported,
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
from ..store.steps import Steps, advance, drain, finish
from ..transactions.local_failures import is_local
from ..values.attributes import state_of
from .imports import apply_import

_ENCODE: Final = msgspec.msgpack.Encoder().encode
_OF_CATALOG: Final = frozenset(get_args(CatalogChange))
_DECIDING: Final = frozenset((KeyUsed, RecordsImported))
"""The changes that decide the outcome of a call when they are applied."""


class EffectsApplier:
    """Any error means that this node cannot follow the others. It must never become the outcome of a call."""

    def __init__(self, program: Program) -> None:
        self._program: Final = program
        self._tables: Final = program.stores
        self._readers: Final[dict[tuple[str, str], tuple[Schema, Fitting]]] = {}

    def start(self, effects: Effects) -> object:
        """Apply the effects, and return the outcome of their call. Raises `steps.Unfinished` if there are many."""
        changes = effects.changes
        if len(changes) == 1 and type(changes[0]) is RowsWritten:  # The usual command.
            self._write(changes[0])
            return _outcome_of(effects)
        if len(changes) == 2 and type(changes[0]) is TimerFired and type(changes[1]) is RowsWritten:
            self._fire(changes[0])  # The same command, called by a timer.
            self._write(changes[1])
            self._program.timers.end_firing()
            return _outcome_of(effects)
        if changes and type(changes[0]) is RecordsImported:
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
        """Apply what belongs to no call."""
        for item in items:
            if not isinstance(item, RowRange):
                yield from self._apply_all([item] if isinstance(item, TypeAgreed) else item.changes)
                continue
            if (store := self._tables.get((item.owner, item.attribute))) is not None:
                store.end_set_up()
            if self._program.database.replace(item) and store is not None:
                waiters_of(store.replica).wake()

    def _apply_all(self, changes: Iterable[Change]) -> Steps[None]:
        for change in changes:
            if isinstance(change, CatalogChange):
                yield from apply_change(self._program, change)
            else:
                yield self._apply(change)

    def _apply(self, change: Change) -> int:
        """Make one change. Returns the number of items for `steps`."""
        replicas, timers = self._program.objects, self._program.timers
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
                self._require_kept(change.owner, change.attribute)
                self._program.database.clear(change)
            case _:
                raise AssertionError("it decides the outcome of a call, or may need several steps")
        return 1

    def _fire(self, change: TimerFired) -> None:
        call = self._program.timers.begin_firing(change.id)
        if not change.is_executed:
            self._execute_timer(call)

    def _execute_timer(self, call: bytes) -> None:
        """A call of totora's own objects may fail, equally on all nodes. It has no caller, and its error is logged already."""
        outer = sys.exception()
        try:
            finish(self._program.stored.execute_timer(call))
        except Exception as error:
            if is_local(error, Rule.EFFECTS, outer):
                raise

    def _write(self, change: RowsWritten) -> int:
        if self._program.database.catalog is None:
            self._require_kept(change.owner, change.attribute)
        try:
            return self._program.database.write(change)
        except ValueError as error:
            raise _unreadable(f"a key of {change.owner}.{change.attribute}") from error

    def _emit(self, change: EventEmitted) -> None:
        if self._program.database.catalog is None:
            self._emit_without_catalog(change)
            return
        self._program.database.emit(change)
        if (place := self._program.release.places.get((change.owner, change.stream))) is not None:
            wake(place.replica, place.log)

    def _emit_without_catalog(self, change: EventEmitted) -> None:
        """Snapshots describe events with the type of this program. So all of one must fit that type, unlike of a row."""
        replica, place = self._program.objects[change.owner], (change.owner, change.stream)
        if (log := event_log_at(replica, change.stream)) is None:
            self._require_kept(*place)
            return
        try:
            if (agreed := self._program.database.agreed.get(place)) is not None:
                if place not in self._readers or self._readers[place][0] is not agreed.schema:
                    own = event_schema(state_of(type(replica)).stored[change.stream].schema)
                    source = without_removed(event_schema(agreed.schema), own)
                    self._readers[place] = agreed.schema, Fitting(source, own)
                if not log.codec.types.is_plain:
                    self._readers[place][1](change.event)
        except (Unfit, ValueError) as error:
            raise _unreadable(f"an event of {'.'.join(place)}") from error
        log.add_recorded(replica, change.event, change.position)

    def _require_kept(self, owner: str, attribute: str) -> None:
        """Without a catalog, a node cannot keep an attribute that it lacks. Raises ConfigurationError unless it is removed."""
        program, name = self._program, (owner, attribute)
        if name not in self._tables and not (program.database.catalog or program.release.removal_of(name)):
            raise _unreadable(f"a value of {owner}.{attribute}")


def _unreadable(what: str) -> ConfigurationError:
    return ConfigurationError(
        f"the log holds {what} that this program would lose: start the release that has stored it, or declare what "
        "this one lacks with removed="
    )


def known_outcomes(items: list[bytes]) -> list[object] | None:
    """The outcomes that `EffectsApplier.start` will return for these encoded effects. None: one of them depends on the state."""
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
