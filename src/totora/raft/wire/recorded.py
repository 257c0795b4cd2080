"""`Recorded`: the entry that a leader appends in place of a call of a SQLite method (docs/design/sqlite-methods.md)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgspec

from .entries import EntryCodec
from .exceptions import Raised
from .object_entries import KeyedCall

FORMAT: Final = 1
"""It also fixes how a seed becomes random numbers, and which idempotency keys a new one removes."""

FORMAT_WITHOUT_KEYS: Final = 2
"""The same, for statements that run with foreign keys off (`Rule.SQL_CONNECTIONS`). Such a record is alone in its batch."""

TEXT_CHARACTERS_MAX: Final = 8 << 20
"""Once the texts of a record exceed this, they are forgotten, and the next one has the number 0. No batch holds that much."""

_TAG: Final = "(recorded)"


class Stamp(msgspec.Struct, frozen=True, gc=False):
    """The time and the seed of a migration, in the entry of its version. As an array, it could pass for a checksum entry."""

    now_ms: int
    seed: bytes
    engine: str = ""
    """The version of SQLite with which the leader has tried it."""


class Step(msgspec.Struct, array_like=True, gc=False):
    """A statement that may have written.

    sql: a number stands for a text of this record, in the order of their first use.
    last_rowid: `last_insert_rowid()` before it. Only the leader sets that to 0 before each command.
    rowcount: None: it has violated a constraint, which keeps its earlier rows with OR FAIL.
    now_ms, seed: 0 and empty if it has not needed them.
    """

    sql: str | int
    parameters: list[Any] | dict[str, Any]
    last_rowid: int
    rowcount: int | None
    now_ms: int
    seed: bytes


class Results(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a step needs in place of Python functions (`Rule.SQL_FUNCTIONS`).

    kinds: for each function that it may call, whether that is an aggregate. values: by a digest of the call.
    changed_rows: a digest of its effect (`sqlite.methods.changed_rows`). None: a node needs the result of each call.
    """

    kinds: dict[str, bool]
    values: dict[bytes, Any]
    changed_rows: bytes | None


class StepWithRowid(Step, array_like=True, gc=False):
    """An INSERT (`Rule.CHOSEN_ROWIDS`). rowid: `last_insert_rowid()` after it. None: it has added no row."""

    rowid: int | None = None


class StepWithResults(StepWithRowid, array_like=True, gc=False):
    """Each step is decoded as this, but only one that may call a Python function is written so."""

    results: Results | None = None


class NewKey(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The first use of an idempotency key. age_ns: of the log. result_type: an encoded schema, or the number of a kept one."""

    key: str
    fingerprint: bytes
    age_ns: int
    result_type: bytes | int


class _Head(msgspec.Struct, array_like=True, frozen=True, tag=_TAG):
    format: int


class Recorded(_Head, frozen=True, tag=_TAG):
    """A call with its outcome.

    engine: the leader's version of SQLite, for messages.
    call: only for readers of the log. Empty: there was no room for it beside its error.
    is_repeated: the outcome is that of an earlier call with the same key.
    """

    engine: str
    call: bytes
    result: bytes = b"\xc0"
    raised: Raised | None = None
    steps: list[StepWithResults] = []
    key: NewKey | None = None
    is_repeated: bool = False


class LargeRecorded(Recorded, frozen=True, tag=_TAG):
    """Each entry is decoded as this, but only one whose steps are in pieces is written so (`Rule.LARGE_RECORDS`)."""

    steps_checksum: int | None = None


_DECODE_HEAD: Final = msgspec.msgpack.Decoder(_Head).decode
_DECODE: Final = msgspec.msgpack.Decoder(LargeRecorded).decode
_HEAD_WITHOUT_KEYS: Final = msgspec.msgpack.encode(_Head(FORMAT_WITHOUT_KEYS))[1:]
"""It follows the byte with the number of fields."""
_NO_ROOM: Final = Raised(0, "", "its request had no room for its record: send fewer calls in one request")


def decode_recorded(payload: bytes | memoryview) -> LargeRecorded:
    """Raises ValueError. An empty entry stands for a call for which not even an error had room."""
    if not payload:
        return LargeRecorded(FORMAT, "", b"", raised=_NO_ROOM)
    if (number := _DECODE_HEAD(payload).format) not in (FORMAT, FORMAT_WITHOUT_KEYS):
        raise ValueError(f"its record has format {number}, which needs a later totora")
    return _DECODE(payload)


def has_foreign_keys(payload: object) -> bool:
    """Whether the statements of this entry run with foreign keys on."""
    return not (isinstance(payload, bytes) and payload.startswith(_HEAD_WITHOUT_KEYS, 1))


def with_texts(steps: Iterable[Step]) -> Iterator[tuple[str, Step]]:
    texts: list[str] = []
    characters = 0
    for step in steps:
        if isinstance(step.sql, str):
            if characters > TEXT_CHARACTERS_MAX:
                texts, characters = [], 0
            texts.append(step.sql)
            characters += len(step.sql)
            yield step.sql, step
        else:
            yield texts[step.sql], step


class RecordedCalls(EntryCodec[Any]):
    """`decode` gives readers of the log the call within an entry. `read` takes a call as it was sent."""

    def decode(self, payload: bytes | memoryview) -> Any:
        call = super().decode(decode_recorded(payload).call)
        return super().decode(call.call) if isinstance(call, KeyedCall) else call
