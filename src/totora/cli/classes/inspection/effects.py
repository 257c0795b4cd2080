"""`EffectsFormat`: decodes what a call did at the leader, for `totora log`."""

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any, Final, cast, get_args

import msgspec

from ....classes.declaring.events import EventLog
from ....classes.declaring.tables.attribute import RowAttribute
from ....classes.objects import Objects
from ....classes.store.changes import (
    Change,
    EventEmitted,
    JobAdded,
    KeyUsed,
    RecordsImported,
    RecordsReturned,
    RowsWritten,
    TableCleared,
    TimerCancelled,
    TimerFired,
    TimerRepeats,
    TimerSet,
)
from ....classes.store.effects import Effects
from ....classes.values.attributes import Attribute, declarations_of, state_of
from ....facade.value_decoder import StoredDecoder
from ....raft.wire.source_lines import without_marks
from ...inspection.calls import Call, CallReader
from ...inspection.effect_text import Effect
from ...inspection.values import UNTYPED, decode_untyped, decoded_by, shown_as, time_of
from .typed_calls import values_of

_DECODE_ROWS: Final = msgspec.msgpack.Decoder(list[bytes | None]).decode


class EffectsFormat:
    """Converts the logged effects and the outcome of a call to JSON.

    whole: the user's objects. Without them, or if they lack a name, values are decoded without their types.
    """

    def __init__(self, whole: Objects | None, calls: CallReader) -> None:
        self._whole, self._calls = whole, calls
        self._results: Final = cache(self._result_reader)
        self._attributes: Final = cache(self._attribute_reader)
        self._jobs: Final = cache(self._job_reader)

    def outcome(self, call: Call | None, effects: Effects) -> dict[str, Any] | None:
        """Return the result or the error of a call as JSON.

        Returns None if the log does not have it, because each node decides it when it applies the entry.
        """
        if any(isinstance(each, RecordsImported | RecordsReturned) for each in effects.changes):
            return None
        if any(type(each) is KeyUsed and not each.is_new for each in effects.changes):
            return {"repeated": True}
        if (raised := effects.raised) is not None:
            name = raised.kind.rpartition(":")[2] or "DecodeFailed"
            return {"error": name, "message": raised.text, "traceback": without_marks(raised.frames)}
        if not isinstance(effects.result, bytes):
            return {"result": effects.result}
        return {"result": self._results(call and f"{call.object}.{call.command}")(effects.result)}

    def effects(self, effects: Effects) -> Iterator[Effect]:
        """Yield the changes of a call that users can see, as JSON, with one item for each row."""
        for change in effects.changes:
            if type(change) is RowsWritten:
                yield from self._rows(change)
            elif (effect := self._effect(change)) is not None:
                yield effect

    def _effect(self, change: Change) -> Effect | None:
        match change:
            case TableCleared():
                name = self._attributes(change.owner, change.attribute).name
                return {"kind": "clear", "object": change.owner, "attribute": name}
            case JobAdded():
                value = self._jobs(change.queue)(change.value)
                return {"kind": "job", "object": change.queue, "id": change.id, "value": value}
            case EventEmitted():
                reader = self._attributes(change.owner, change.stream)
                place = {"object": change.owner, "attribute": reader.name, "position": change.position}
                return {
                    "kind": "event",
                    **place,
                    "value": (decode_untyped if change.is_packed else reader.value)(change.event),
                }
            case TimerSet() | TimerRepeats():
                call = self._calls.read(change.call)
                return {"kind": "timer", "id": change.id, "due": time_of(change.due_ns), "call": call}
            case TimerCancelled():
                return {"kind": "cancel", "id": change.id}
            case TimerFired():
                return {"kind": "fire", "id": change.id}
            case RecordsImported() | RecordsReturned():
                return {"kind": "import"}
            case _:
                return None

    def _rows(self, change: RowsWritten) -> Iterator[Effect]:
        reader = self._attributes(change.owner, change.attribute)
        place = {"object": change.owner, "attribute": reader.name}
        for key, row in zip(reader.keys(change.keys), _DECODE_ROWS(change.rows), strict=True):
            where = {**place, "key": key} if reader.has_keys else place
            if row is None:
                yield {"kind": "delete", **where}
            else:
                yield {"kind": "write", **where, "value": reader.value(row)}

    def _result_reader(self, command: str | None) -> Callable[[bytes], Any]:
        kind = None if self._whole is None else self._whole.program.stored.commands.get(command or "")
        if kind is None:
            return decode_untyped
        decoder = StoredDecoder()
        return _shown_by(lambda data: decoder.decode(data, kind.returns), kind.returns)

    def _job_reader(self, queue: str) -> Callable[[bytes], Any]:
        replica = None if self._whole is None else self._whole.objects.get(queue)
        return (None if replica is None else values_of(replica)) or decode_untyped

    def _attribute_reader(self, owner: str, stored: str) -> _Reader:
        replica = None if self._whole is None else self._whole.objects.get(owner)
        if replica is None:
            return _Reader(stored)
        if isinstance(log := declarations_of(type(replica)).get(stored), EventLog):
            events = cast(Any, log)
            return _Reader(events.name, _shown_by(events.codec.decode, events.event_type))
        attributes: list[Attribute] = list(state_of(type(replica)).attributes.values())
        found = next((each for each in attributes if each.stored == stored), None)
        if not isinstance(found, RowAttribute):
            return _Reader(stored)
        row = found.hint if found.keys is None else get_args(found.hint)[1]
        return _Reader(found.public, _shown_by(found.codec.decode, row), found)


class _Reader:
    """Gives the JSON form of the keys and values of an attribute.

    table: the declaration of the attribute, or None if its types are not known.
    """

    def __init__(
        self, name: str, value: Callable[[bytes], Any] = decode_untyped, table: RowAttribute | None = None
    ) -> None:
        self.name, self.value = name, value
        self.has_keys: Final = table is None or table.keys is not None
        self._keys: Final = None if table is None else table.keys
        self._show: Final = shown_as(get_args(table.hint)[0]) if table and table.keys else UNTYPED.shown

    def keys(self, encoded: msgspec.Raw) -> Iterator[Any]:
        try:
            if self._keys is not None:
                return map(self._show, self._keys.decode_list(encoded))
        except ValueError:
            # The keys do not fit their declared type if another release has written them. They are shown without it.
            pass
        return map(UNTYPED.shown, msgspec.msgpack.decode(encoded))


def _shown_by(decode: Callable[[bytes], Any], hint: Any) -> Callable[[bytes], Any]:
    def checked(data: bytes) -> Any:
        try:
            return decode(data)
        except Exception as error:
            # Decoding runs the user's `__post_init__`, which may raise any error.
            raise ValueError(str(error)) from error

    return decoded_by(checked, hint)
