"""`CallReader`: decodes the calls of replicated objects in entries and timers."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import msgspec

from ...classes.declaring.idempotency import KEYS
from ...classes.declaring.metadata import name_of_call
from ...classes.declaring.timers import TIMERS
from ...classes.objects import Objects
from ...classes.program.records.records import RECORDS
from ...classes.program.records.sources import Source, sources_of
from ...classes.store.changes import Name, RecordChange
from ...raft.api.machine_api import codec_of
from ..support.text import escape, to_json
from .values import WantedKey, decode_untyped, shown_as, values_of


class Call(msgspec.Struct, omit_defaults=True):
    """A call as JSON.

    arguments: by name; in their order if the objects are not given, or cannot decode the call.
    key: its idempotency key.
    timer: the ID of the timer that makes it. Its arguments are then in the state, not in the entry.
    """

    object: str
    command: str
    arguments: dict[str, Any] | list[Any] | None = None
    key: str | None = None
    timer: int | None = None

    def __str__(self) -> str:
        """One line, without control characters."""
        if isinstance(self.arguments, dict):
            arguments = [f"{name}={to_json(value)}" for name, value in self.arguments.items()]
        else:
            arguments = ["..."] if self.arguments is None else list(map(to_json, self.arguments))
        key = "" if self.key is None else f" with key {to_json(self.key)}"
        timer = "" if self.timer is None else f" by timer {self.timer}"
        return escape(f"{self.object}.{self.command}({', '.join(arguments)}){key}{timer}")

    def has(self, wanted: WantedKey) -> bool:
        """Whether this is its idempotency key or one of its arguments, or the key of a record that it imports."""
        if self.object == RECORDS and isinstance(self.arguments, dict):
            return any(wanted.matches(each["key"]) for each in self.arguments["records"] if "key" in each)
        arguments = self.arguments.values() if isinstance(self.arguments, dict) else self.arguments or ()
        return any(map(wanted.matches, arguments)) or (self.key is not None and wanted.matches(self.key))


class _Keyed(msgspec.Struct, array_like=True, tag=f"{KEYS}.once"):
    key: str
    fingerprint: bytes
    call: bytes


class _Fired(msgspec.Struct, array_like=True, tag=f"{TIMERS}.fire"):
    id: int
    name: str


_DECODE_WRAPPER: Final = msgspec.msgpack.Decoder(_Keyed | _Fired).decode


class CallReader:
    """whole: the user's objects; None: calls are decoded without their types."""

    def __init__(self, whole: Objects | None) -> None:
        self._whole: Final = whole
        self._codec: Final = None if whole is None else codec_of(None, whole.signature)
        self._readers: Final[dict[type, Callable[[Any], dict[str, Any]]]] = {}

    def read(self, data: bytes) -> Call | None:
        """The call in an entry or a timer; None: this is no call."""
        try:
            wrapper = _DECODE_WRAPPER(data)
        except (ValueError, RecursionError):
            return self._read_plain(data)
        if isinstance(wrapper, _Fired):
            owner, _, command = wrapper.name.rpartition(".")
            return Call(owner, command, timer=wrapper.id)
        if (call := self._read_plain(wrapper.call)) is not None:
            call.key = wrapper.key
        return call

    def _read_plain(self, data: bytes) -> Call | None:
        try:
            owner, _, command = name_of_call(data).rpartition(".")
        except (ValueError, RecursionError):
            return None
        if not owner:
            return None
        if self._codec is not None:
            with suppress(ValueError):  # The program has deleted the command, or is another one.
                return Call(owner, command, self._arguments(owner, self._codec.decode(data)))
        items = decode_untyped(data)
        return Call(owner, command, items[1:] if isinstance(items, list) else [items])

    def _arguments(self, owner: str, message: Any) -> dict[str, Any]:
        if type(message) not in self._readers:
            self._readers[type(message)] = self._reader_of(owner, type(message))
        return self._readers[type(message)](message)

    def _reader_of(self, owner: str, kind: Any) -> Callable[[Any], dict[str, Any]]:
        assert self._whole is not None, "only objects give a message"
        if kind.__name__ in (f"{RECORDS}.write_piece", f"{RECORDS}.undo"):
            return lambda message: {"records": [], "offset": message.offset, "is_last": message.is_last}
        if owner == RECORDS:
            sources = {each.name: each for each in sources_of(self._whole.listed.values())}
            return lambda message: {
                "records": [_imported(sources, message.names, each) for each in message.changes],
                "force": message.is_forced,
            }
        decode, fields = values_of(self._whole.objects[owner]), msgspec.structs.fields(kind)
        forms = {field.name: shown_as(field.type) for field in fields}

        def argument(name: str, value: Any) -> Any:
            return decode(value) if decode is not None and isinstance(value, bytes) else forms[name](value)

        return lambda message: {name: argument(name, getattr(message, name)) for name in forms}


def _imported(sources: dict[Name, Source], names: tuple[Name, ...], change: RecordChange) -> dict[str, Any]:
    """A record of an import, with the value that it was to replace. Raises ValueError if the objects cannot decode it."""
    try:
        source = sources[names[change.source]]
        found: dict[str, Any] = {"object": source.owner}
        if source.attribute is not None:
            found["attribute"] = source.attribute
        if source.key_hint is not None:
            found["key"] = source.key_form.shown(source.decode_key(change.key))
        values = {"before": change.expected, "after": change.value}
        return found | {
            name: source.form.shown(source.decode(each)) for name, each in values.items() if each is not None
        }
    except Exception as error:  # `__post_init__` may raise anything.
        raise ValueError(str(error)) from error
