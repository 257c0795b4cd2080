"""Logs a SQLite transaction that exceeds a batch, by putting its statements in chunks before its entry.

See docs/design/sqlite-connections.md#large-records.
"""

import struct
import zlib
from collections.abc import Iterable, Iterator
from typing import Final, Self

import msgspec

from ...raft.core.batch import Batch, Kind
from ...raft.wire.recorded import Recorded, Step, StepWithResults, decode_recorded
from ...types import LogIndex
from .pieces import OF_RECORD, is_first_piece

RECORD_BYTES_MAX: Final = 128 << 20
"""The maximum size of the statements of a SQLite transaction.

Each node holds them in memory until their entry is committed.
"""

INCOMPLETE: Final = "the chunks with its statements are incomplete"

_LENGTH: Final = struct.Struct("<I")
_ENCODE: Final = msgspec.msgpack.Encoder().encode
_DECODE: Final = msgspec.msgpack.Decoder(StepWithResults).decode


class EncodedSteps:
    """The statements (steps) of a SQLite transaction in one buffer, `data`, where each follows its length.

    As objects, small steps would need ten times the memory, and decoding all at once would stop the event loop for seconds.
    """

    def __init__(self, steps: Iterable[Step] = ()) -> None:
        self.data: Final = bytearray()
        for step in steps:
            self.append(step)

    def append(self, step: Step) -> None:
        encoded = _ENCODE(step)
        self.data.extend(_LENGTH.pack(len(encoded)) + encoded)

    def __iter__(self) -> Iterator[StepWithResults]:
        end = 0
        while end < len(self.data):
            start = end + _LENGTH.size
            end = start + _LENGTH.unpack_from(self.data, end)[0]
            yield _DECODE(self.data[start:end])

    def entry_for(self, outcome: Recorded) -> Recorded:
        """Create the entry that follows the chunks of these statements in the log, and has their checksum."""
        return msgspec.structs.replace(outcome, steps_checksum=zlib.crc32(self.data))


class AfterPieces(bytes):
    """The encoded entry of a large transaction, with the statements that were collected from the chunks before it."""

    steps: EncodedSteps

    def __new__(cls, payload: bytes, steps: EncodedSteps) -> Self:
        entry = super().__new__(cls, payload)
        entry.steps = steps
        return entry


def decode_with_steps(payload: bytes) -> tuple[Recorded, Iterable[Step]]:
    """Decode the entry of a transaction and its statements, which may be in chunks before it.

    Raises ValueError if the entry is malformed, or if its chunks are incomplete.
    """
    entry = decode_recorded(payload)
    if entry.steps_checksum is None:
        # The entry contains its statements. Any chunks before it were left by an interrupted leader, and are ignored.
        return entry, entry.steps
    if not isinstance(payload, AfterPieces) or zlib.crc32(payload.steps.data) != entry.steps_checksum:
        raise ValueError(INCOMPLETE)
    return entry, payload.steps


def is_piece_of_record(batch: Batch) -> bool:
    """Whether a batch is a chunk of a large SQLite transaction, or an empty chunk, which cancels the earlier ones."""
    if batch.kind != Kind.EFFECTS:
        return False
    piece = next(batch.each_payload())
    return not piece or bool(piece[0] & OF_RECORD)


class RecordPieces:
    """Collects the chunks of a large SQLite transaction for a reader of the log. Any other batch ends them.

    first_index: the index of the first chunk that it holds, or 0 if it holds none.
    """

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self.first_index: LogIndex = 0
        self._steps = EncodedSteps()
        self._is_complete = False

    def add(self, batch: Batch, whole: EncodedSteps | None = None) -> None:
        """Add the chunk in this batch to the transaction that is being collected.

        whole: all statements of the transaction, if the caller has them. They then need no second copy.
        """
        piece = batch.only_payload()
        if is_first_piece(piece):
            # Drop any earlier chunks, because the leader has begun to append their transaction again, or given it up.
            self.clear()
        if not piece:
            return
        self.first_index = self.first_index or batch.first_index
        if whole is not None:
            self._steps, self._is_complete = whole, True
        if not self._is_complete:
            self._steps.data.extend(memoryview(piece)[1:])

    def join(self, payload: bytes) -> bytes:
        """Attach the collected statements to the entry that follows their chunks, for `decode_with_steps`."""
        return AfterPieces(payload, self._steps) if self.first_index else payload
