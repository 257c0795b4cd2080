"""`EffectsApplier`: changes the state as a call did at the leader. Every node does this, and it runs no command of the user."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Any, Final, assert_never, cast

import msgspec

from ...core.rules import Rule
from ...errors import ConfigurationError
from ...schema.fitting import Fitting, Unfit
from ...schema.schema import Schema
from ...wire.results import RecordedFailure, Results, TypedResult, listed
from ..builtin.queues import Job, Queue
from ..classes.events import event_log_at, event_schema
from ..classes.metadata import waiters_of
from ..program.program import Program
from ..snapshots.agreed_values import agree
from ..store.changes import (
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
from ..store.effects import Effects, decode_items
from ..store.steps import Steps, advance, drain, finish
from ..transactions.local_failures import is_local
from ..values.attributes import state_of
from .agreement import without_removed
from .imports import apply_import

_ENCODE: Final = msgspec.msgpack.Encoder().encode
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
        if changes and type(changes[0]) is RecordsImported:
            return advance(apply_import(self._program, changes[0], changes[1:], self._apply_all))
        return advance(self._steps(effects))

    def _steps(self, effects: Effects) -> Steps[object]:
        key: KeyUsed | None = None
        for change in effects.changes:
            if type(change) is KeyUsed:
                key = change
            elif type(change) is TypeAgreed:
                yield from agree(self._program.group, change)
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

    def _apply_all(self, changes: Iterable[Change]) -> Steps[None]:
        for change in changes:
            if type(change) is TypeAgreed:
                yield from agree(self._program.group, change)
            else:
                yield self._apply(change)

    def _apply(self, change: Change) -> int:
        """Make one change. Returns the number of items for `steps`."""
        replicas, timers = self._program.objects, self._program.timers
        match change:
            case RowsWritten():
                return self._write(change)
            case TimeRead():
                timers.reach_time(change.now_ns, change.age_ns)
            case JobAdded():
                queue = cast(Queue, replicas[change.queue])
                queue.insert(Job(change.id, change.value), change.is_delayed)
            case EventEmitted():
                self._emit(change)
            case TypeAgreed():
                raise AssertionError("it may need several steps")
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
            case TimerFired():
                call = timers.begin_firing(change.id)
                if not change.is_executed:
                    self._execute_timer(call)
            case QueriesWoken():
                waiters_of(replicas[change.owner]).wake(change.woken)
            case TableCleared() if (change.owner, change.attribute) in self._tables:
                self._program.database.clear(change)
            case TableCleared():
                self._pass_over(change.owner, change.attribute)
            case KeyUsed() | RecordsImported():
                raise AssertionError("it decides the outcome of a call")
            case _:
                assert_never(change)
        return 1

    def _execute_timer(self, call: bytes) -> None:
        """A call of totora's own objects may fail, equally on all nodes. It has no caller, and its error is logged already."""
        outer = sys.exception()
        try:
            finish(self._program.stored.execute_timer(call))
        except Exception as error:
            if is_local(error, Rule.EFFECTS, outer):
                raise

    def _write(self, change: RowsWritten) -> int:
        if (store := self._tables.get((change.owner, change.attribute))) is None:
            return self._pass_over(change.owner, change.attribute)
        try:
            return self._program.database.write(change)
        except ValueError as error:
            raise _unreadable(f"a key of {store.label}") from error

    def _emit(self, change: EventEmitted) -> None:
        """Snapshots describe events with the type of this program. So all of one must fit that type, unlike of a row."""
        replica, place = self._program.objects[change.owner], (change.owner, change.stream)
        if (log := event_log_at(replica, change.stream)) is None:
            self._pass_over(*place)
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

    def _pass_over(self, owner: str, attribute: str) -> int:
        """This program lacks an attribute. Raises ConfigurationError unless it declares it as removed."""
        if attribute not in state_of(type(self._program.objects[owner])).removed:
            raise _unreadable(f"a value of {owner}.{attribute}")
        return 1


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
