"""Decodes the attributes of objects, with the values, jobs, timers and outcomes that they keep as bytes."""

from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from typing import Any, Final, NamedTuple, get_args

import msgspec

from ....classes.declaring.events import event_logs_of
from ....classes.declaring.idempotency import ID_BYTES, Keys
from ....classes.declaring.replicated import Replicated
from ....classes.declaring.schedules import Schedules
from ....classes.declaring.tables.table import Table
from ....classes.declaring.timers import Timers
from ....classes.objects import Objects
from ....classes.ready_made.dead_letters import DeadLetters
from ....classes.ready_made.dictionary import Dictionary
from ....classes.ready_made.plain import Members
from ....classes.ready_made.queues import Queue
from ....classes.values.attributes import Attribute
from ....classes.values.unset_fields import completed
from ....raft.wire.entries import EntryReader
from ....raft.wire.results import Results
from ....schema.models import is_model
from ....schema.schema import Schema
from ....schema.translation import FromStored
from ....state.machine.buckets import Buckets
from ...inspection.values import UNTYPED, WantedKey, decode_untyped, decoded_by, key_text, shown_as, time_of
from .typed_calls import TypedCallReader, values_of


class View(NamedTuple):
    """An attribute of a replicated object, or its selected items, as `totora state` shows it.

    value: the attribute as the object has it.
    show: gives the JSON form of the value, or of an item if there are rows.
    rows: the items by their keys, or None if the attribute is shown as a whole.
    show_key: gives the JSON form of a key.
    """

    value: Any
    show: Callable[[Any], Any]
    rows: Mapping[Any, Any] | None = None
    show_key: Callable[[Any], Any] = UNTYPED.shown

    def decoded_rows(self) -> Iterator[tuple[Any, Any]]:
        return ((self.show_key(key), self.show(row)) for key, row in (self.rows or {}).items())

    def decoded(self) -> Any:
        if self.rows is None:
            return self.show(self.value)
        return {key_text(key): row for key, row in self.decoded_rows()}

    def stored(self) -> Any:
        """Return the value as JSON without decoding its content: bytes are base64, and the records of totora are
        arrays.
        """
        value = self.value
        if isinstance(value, Table):
            value = _rows_of_table(value)
        try:
            return msgspec.to_builtins(
                dict(value) if hasattr(value, "frozen") else value, str_keys=True, enc_hook=_other
            )
        except TypeError, ValueError, RecursionError:
            # The value contains itself, or has dictionary keys that msgspec cannot convert to text.
            return self.decoded()


def _rows_of_table(rows: Mapping[Any, Any]) -> dict[str, Any]:
    return {
        key_text(key) if isinstance(key, tuple) else str(key): completed(row) for key, row in rows.items()
    }


def _item_of(rows: Mapping[Any, Any], key: Any) -> dict[Any, Any]:
    """Return a dictionary with only the row that has this key. It is empty if there is none, or if `key` is None."""
    return {key: rows[key]} if key is not None and key in rows else {}


def _other(value: Any) -> object:
    return dict(value) if is_model(type(value)) else str(value)


class AttributeReader:
    """Decodes the attributes of the user's objects for `totora state`.

    wanted: the key that selects items. With None, all attributes are read completely.
    """

    def __init__(self, whole: Objects, wanted: WantedKey | None) -> None:
        self._whole, self._wanted = whole, wanted
        self._results: Final[dict[bytes, Callable[[bytes], Any]]] = {}

    @cached_property
    def _calls(self) -> TypedCallReader:
        return TypedCallReader(self._whole)

    def view(self, replica: Replicated, attribute: Attribute) -> View | None:
        """Return what to show of an object's attribute, or None if it does not have the wanted key."""
        value = getattr(replica, attribute.name)
        for log in event_logs_of(replica):
            if log.attribute == attribute.name:
                events, history = log.events(replica), log.history(replica)
                positions = (position for run, _ in history.runs(len(events)) for position in run)
                found = self._rows(dict(zip(positions, events, strict=True)), shown_as(log.event_type))
                return found and found._replace(value=log.shown((list(found.value.values()), history)))
        if isinstance(replica, Members) and (decode := values_of(replica)):
            return self._members(value, decode)
        if isinstance(replica, Dictionary) and attribute.name == "changes":
            show = _with_value(values_of(replica))
            changes = [each for each in value if self._wanted is None or self._wanted.matches(each.key)]
            return (
                View(changes, lambda items: list(map(show, items))) if changes or not self._wanted else None
            )
        if show_row := self._stored_row(replica, attribute.name):
            return self._rows(value, show_row, shown_as(get_args(attribute.hint)[0]))
        if self._wanted is not None and isinstance(value, Table):
            key, row = get_args(attribute.hint)
            found = self._rows(_item_of(value, self._wanted.of_type(key)), shown_as(row), shown_as(key))
            return found and found._replace(value=_rows_of_table(found.value))
        if isinstance(value, Table) or (self._wanted is not None and isinstance(value, Mapping)):
            key, row = get_args(attribute.hint) if len(get_args(attribute.hint)) == 2 else (Any, Any)
            return self._rows(value, shown_as(row), shown_as(key))
        if self._wanted is not None and isinstance(value, set | frozenset):
            return self._members(
                value, UNTYPED.shown if not (of := get_args(attribute.hint)) else shown_as(of[0])
            )
        return None if self._wanted else View(attribute.shown(value), shown_as(attribute.hint))

    def _rows(
        self,
        rows: Mapping[Any, Any],
        show: Callable[[Any], Any],
        show_key: Callable[[Any], Any] = UNTYPED.shown,
    ) -> View | None:
        if self._wanted is None:
            return View(rows, show, rows, show_key)
        if isinstance(rows, Buckets):
            rows = _item_of(rows, self._wanted.of_type(str))
        found = {key: rows[key] for key in rows if self._wanted.matches(show_key(key))}
        return View(found, show, found, show_key) if found else None

    def _members(self, members: Any, show: Callable[[Any], Any]) -> View | None:
        if self._wanted is not None:
            found = [each for each in members if self._wanted.matches(show(each))]
            members = dict.fromkeys(found) if isinstance(members, dict) else found
        return View(members, lambda items: list(map(show, items))) if members or not self._wanted else None

    def _stored_row(self, replica: Replicated, name: str) -> Callable[[Any], Any] | None:
        """Return a function that decodes the items in an attribute of a built-in object, or None if they need no
        decoding.
        """
        match replica, name:
            case (Dictionary(), "items") | (Queue(), "jobs") | (DeadLetters(), "letters"):
                return _with_value(values_of(replica))
            case Timers(), "calls":
                return lambda data: self._calls.read(data) or decode_untyped(data)
            case Timers(), "dues":
                return time_of
            case Schedules(), "failures":
                return lambda each: {
                    "call": self._calls.read(each.call),
                    "error": each.error,
                    "time": time_of(each.time_ns),
                }
            case Keys(), "keys":
                return lambda kept: {"fingerprint": kept[0].hex(), "age_ns": kept[1]}
            case Keys() as keys, "outcomes":
                return lambda kept: self._outcome(keys, kept)
            case Keys(), "result_types":
                return lambda schema: str(msgspec.msgpack.decode(schema, type=Schema)) if schema else None
            case _:
                return None

    def _outcome(self, keys: Keys, kept: bytes) -> dict[str, Any]:
        results = msgspec.msgpack.decode(kept[ID_BYTES:], type=Results)
        if results.raised:
            raised = results.raised[0]
            return {"error": raised.kind.rpartition(":")[2], "message": raised.text}
        (value,) = msgspec.msgpack.decode(results.values, type=list[msgspec.Raw])
        schema = keys.result_types.get(kept[:ID_BYTES], b"")
        if schema not in self._results:
            self._results[schema] = self._result_reader(schema)
        return {"result": self._results[schema](bytes(value))}

    def _result_reader(self, schema: bytes) -> Callable[[bytes], Any]:
        """Return a function that decodes a result which is stored for an idempotency key.

        Such a result names only its schema, not its command. So this uses the type of any command with that schema.
        """
        stored = self._whole.program.stored
        for name, kind in stored.commands.items() if schema else ():
            if stored.result_type(name) == schema:
                translate = FromStored(msgspec.msgpack.decode(schema, type=Schema))
                return decoded_by(EntryReader[Any](kind.returns, translate).decode, kind.returns)
        return decode_untyped


def _with_value(decode: Callable[[bytes], Any] | None) -> Callable[[Any], dict[str, Any]]:
    """Return a function that converts a dictionary item, a job or a dead letter to JSON, with its value decoded."""

    def show(record: Any) -> dict[str, Any]:
        fields = msgspec.structs.asdict(record)
        is_gone = fields.get("is_gone", False)
        return fields | {"value": None if is_gone else (decode or UNTYPED.shown)(record.value)}

    return show
