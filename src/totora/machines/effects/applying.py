"""`EffectsApplier`: changes the state as a call did at the leader. Every node does this, and it runs no command of the user."""

from __future__ import annotations

from typing import Any, Final, assert_never, cast

import msgspec

from ...wire.results import RecordedFailure, Results, TypedResult, listed
from ..builtin.queues import Job, Queue
from ..changes import (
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
    TimerFired,
    TimerSet,
)
from ..encoding.state import declarations_of
from ..equal_rows import ALL
from ..events import EventLog
from ..objects import Objects
from ..steps import Steps, advance, finish
from .imports import apply_import
from .records import Effects
from .tables import tables_of

_DECODE_ROWS: Final = msgspec.msgpack.Decoder(list[bytes | None]).decode
_ENCODE: Final = msgspec.msgpack.Encoder().encode


class EffectsApplier:
    """Any error means that this node cannot follow the others. It must never become the outcome of a call."""

    def __init__(self, objects: Objects) -> None:
        self._objects: Final = objects
        self._tables: Final = tables_of(objects)

    def start(self, effects: Effects) -> object:
        """Apply the effects, and return the outcome of their call. Raises `steps.Unfinished` if there are many."""
        changes = effects.changes
        if len(changes) == 1 and type(changes[0]) is RowsWritten:  # The usual command.
            self._write(changes[0])
            return _outcome_of(effects)
        if changes and type(changes[0]) is RecordsImported:
            return advance(apply_import(self._objects, changes[0], changes[1:], self.apply))
        return advance(self._steps(effects))

    def _steps(self, effects: Effects) -> Steps[object]:
        key: KeyUsed | None = None
        for change in effects.changes:
            if type(change) is KeyUsed:
                key = change
            else:
                yield self.apply(change)
        self._objects.timers.end_firing()
        if key is None:
            return _outcome_of(effects)
        if key.is_new:
            return self._objects.keys.keep(key, _results_of(effects))
        return self._objects.keys.repeated(key)

    def apply(self, change: Change) -> int:
        """Make one change. Returns the number of items for `steps`."""
        objects, timers = self._objects.objects, self._objects.timers
        match change:
            case RowsWritten():
                return self._write(change)
            case TimeRead():
                timers.reach_time(change.now_ns, change.age_ns)
            case JobAdded():
                queue = cast(Queue, objects[change.queue])
                queue.insert(Job(change.id, change.value), change.is_delayed)
            case EventEmitted():
                replica = objects[change.owner]
                log = cast(EventLog, declarations_of(type(replica))[change.stream])
                log.add(replica, log.codec.decode(change.event), len(change.event), change.position)
            case TimerSet():
                timers.insert(change.id, change.due_ns, change.call, change.lag_ns)
            case TimerCancelled():
                timers.cancel(change.id)
            case TimerFired():
                call = timers.begin_firing(change.id)
                if not change.is_executed:
                    finish(self._objects.stored.execute_timer(call))
            case QueriesWoken():
                objects[change.owner].__totora__.waiters.wake(change.key)
            case TableCleared():
                store = self._tables[change.owner, change.attribute]
                store.rows = store.rows.emptied()
            case KeyUsed() | RecordsImported():
                raise AssertionError("it decides the outcome of a call")
            case _:
                assert_never(change)
        return 1

    def _write(self, change: RowsWritten) -> int:
        store = self._tables[change.owner, change.attribute]
        rows, keys = store.rows, store.decode_keys(change.keys)
        for key, row in zip(keys, _DECODE_ROWS(change.rows), strict=True):
            if row is not None:
                rows.put(key, row)
            elif rows.get(key) is not None:
                rows.remove(key)
        if store.keys is None:  # All nodes now have the leader's bytes of its only row.
            self._objects.equal_rows.extend((change.owner, change.attribute), ALL)
        return len(keys)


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
