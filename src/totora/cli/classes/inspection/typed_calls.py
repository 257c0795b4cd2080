"""`TypedCallReader`: decodes the arguments of calls with the types of the user's objects."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import msgspec

from ....classes.declaring.metadata import value_types_of
from ....classes.declaring.replicated import Replicated
from ....classes.objects import Objects
from ....classes.program.records.records import RECORDS
from ....classes.program.records.sources import Source, sources_of
from ....classes.ready_made.dead_letters import DeadLetters
from ....classes.ready_made.delays import Delays
from ....classes.store.changes import Name, RecordChange
from ....facade.machine_api import codec_of
from ....raft.wire.entries import EntryCodec
from ...inspection.calls import CallReader
from ...inspection.values import decoded_by, shown_as


class TypedCallReader(CallReader):
    """Decodes calls with the names and types of their arguments, which it takes from the user's objects in `whole`."""

    def __init__(self, whole: Objects) -> None:
        self._whole: Final = whole
        self._codec: Final = codec_of(None, whole.signature)
        self._readers: Final[dict[type, Callable[[Any], dict[str, Any]]]] = {}

    def _arguments(self, owner: str, data: bytes) -> dict[str, Any] | list[Any]:
        # If the given program does not have this command, the arguments are decoded without their types below.
        with suppress(ValueError):
            return self._by_name(owner, self._codec.decode(data))
        return super()._arguments(owner, data)

    def _by_name(self, owner: str, message: Any) -> dict[str, Any]:
        if type(message) not in self._readers:
            self._readers[type(message)] = self._reader_of(owner, type(message))
        return self._readers[type(message)](message)

    def _reader_of(self, owner: str, kind: Any) -> Callable[[Any], dict[str, Any]]:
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
    """Convert a record of an import to JSON, with the value that it was to replace.

    Raises ValueError if the objects cannot decode it.
    """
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
    except Exception as error:
        # Decoding runs the user's `__post_init__`, which may raise any error.
        raise ValueError(str(error)) from error


def values_of(replica: Replicated) -> Callable[[bytes], Any] | None:
    """Return a function that decodes the values of a dictionary, a set or a queue, or None for any other object."""
    own = value_types_of(replica.queue if isinstance(replica, DeadLetters | Delays) else replica)
    return None if own.stored is None else decoded_by(EntryCodec(own.hint).decode, own.hint)
