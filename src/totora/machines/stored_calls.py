"""`StoredCalls`: calls that are kept inside a timer or another entry. They have the encoding of an entry of the log."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import Any, Final

import msgspec

from ..core.version_numbers import includes, joined, library_of, library_version, program_of
from ..errors import ConfigurationError, InvalidRequest, VersionTooNew
from ..schema.models import UNSET_KEY, encode
from ..schema.translation import ToStored
from ..wire.entries import EntryCodec, EntryReader
from ..wire.results import canonical_number
from .call_types import CallType, result_schema
from .encoding.values import in_order
from .idempotency import KEYS
from .own import name_of_call
from .parameters import require_arguments
from .running import require_moment
from .steps import Steps, Unfinished
from .timers import TIMERS

FINGERPRINT_BYTES: Final = 16


class StoredCalls:
    """Encodes and executes the calls of these commands.

    start: executes a command, and raises `steps.Unfinished` if it needs further steps.
    version: the one in force.
    """

    def __init__(self, commands: Iterable[CallType], start: Callable[[Any], Any], version: int) -> None:
        self.commands: Final = {kind.message.__name__: kind for kind in commands}
        self._start: Final = start
        self.version = version
        self._codecs: Final[dict[tuple[type, int], tuple[EntryCodec[Any], EntryReader[Any]]]] = {}
        self._forms: Final[dict[type, list[ToStored]]] = {}
        self._result_types: Final[dict[CallType, bytes]] = {}

    def encode(self, replica: Any, method: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Encode a call that a command makes. Raises TypeError, InvalidRequest and VersionTooNew as for other callers."""
        name = f"{replica.__totora__.name}.{method}"
        kind = self.commands.get(name)
        if kind is None or kind.replica is not replica:
            raise ConfigurationError(f"{name} is not a command of an object of this node")
        self._require_available(kind, may_be_removed=False)
        try:
            message = kind.message(*args, **kwargs)
        except TypeError:
            require_arguments(name, kind.method.function, replica, *args, **kwargs)
            raise
        return self._codec_of(kind.message)[0].encode(message)

    def execute(self, call: bytes, *, is_timer: bool) -> Steps[Any]:
        """The steps of a call. Raises InvalidRequest or VersionTooNew at once if it cannot be executed.

        is_timer: it was accepted earlier, so it is executed even if its command was removed since.
        """
        try:
            kind = self.commands[name_of_call(call)]
            self._require_available(kind, may_be_removed=is_timer)
            message = self._codec_of(kind.message)[1].decode(call)
        except (KeyError, ValueError) as error:
            raise InvalidRequest(f"this is not a command of the objects: {error}") from error
        return self._steps(message)

    def result_type(self, call: bytes) -> bytes:
        """The encoded schema of the result of a call. Empty: it is unknown, or belongs to totora."""
        kind = self.commands.get(name_of_call(call))
        if kind is None or kind.schema is None:
            return b""
        if kind not in self._result_types:
            schema = result_schema(kind.returns)
            self._result_types[kind] = b"" if schema.kind == "any" else msgspec.msgpack.encode(schema)
        return self._result_types[kind]

    def _steps(self, message: Any) -> Steps[Any]:
        try:
            return self._start(message)
        except Unfinished as unfinished:
            steps = unfinished.steps
        return (yield from steps)

    def _require_available(self, kind: CallType, *, may_be_removed: bool) -> None:
        rules = require_moment("a stored call").batch.rules
        if not includes(joined(self.version, library_version(rules)), kind.since):
            raise VersionTooNew(program_of(kind.since), "it is not in force", library_of(kind.since))
        if not may_be_removed and 0 < kind.removed <= program_of(self.version):
            raise InvalidRequest(
                f"{kind.message.__name__} was removed in version {kind.removed} of the program"
            )

    def _codec_of(self, message: type) -> tuple[EntryCodec[Any], EntryReader[Any]]:
        version = program_of(self.version)
        if (message, version) not in self._codecs:
            codec: EntryCodec[Any] = EntryCodec(message, version=version, are_calls=True)
            codec.in_force(version)
            self._codecs[message, version] = codec, codec.of_version(version)
        return self._codecs[message, version]

    def fingerprint(self, message: Any) -> bytes:
        """A digest that is equal for equal calls, in every process and in every version of the program."""
        kind = type(message)
        if kind not in self._forms:
            schema = self._codec_of(kind)[0].schema
            self._forms[kind] = [ToStored(schema, each, is_strict=True) for each in sorted(schema.versions)]
        encoded = encode(in_order(message))
        for to_stored in self._forms[kind]:  # The earliest version that can express it.
            with suppress(VersionTooNew):
                encoded = to_stored(encoded)
                break
        with suppress(TypeError, ValueError):  # For example, records are the keys of a dictionary.
            encoded = encode(_canonical(msgspec.msgpack.decode(encoded)))
        return blake2b(encoded, digest_size=FINGERPRINT_BYTES).digest()


def name_of_command(command: Any) -> str:
    """The name of a command for messages. For a timer or an idempotency key, that of the call inside."""
    name = type(command).__name__
    if name == f"{TIMERS}.fire":
        return f"{command.name} by a timer"
    return name_of_call(command.call) if name == f"{KEYS}.once" else name


def _canonical(value: Any) -> Any:
    """A decoded value with sorted dictionaries, without `model_fields_set`, and with 1 in place of 1.0."""
    if type(value) is dict:
        items = (
            (encode(_canonical(key)), _canonical(inner)) for key, inner in value.items() if key != UNSET_KEY
        )
        return dict(sorted(items, key=lambda item: item[0]))
    if type(value) in (list, tuple):
        return list(map(_canonical, value))
    return canonical_number(value) if type(value) is float else value
