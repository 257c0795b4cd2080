"""A record that exceeds a batch has its steps in pieces before its entry (docs/design/sqlite-connections.md#large-records)."""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable, Iterator
from typing import Final, Self

import msgspec

from ...raft.core.batch import Batch, Kind
from ...raft.wire.recorded import LargeRecorded, Recorded, Step, StepWithResults, decode_recorded
from ...types import LogIndex
from .pieces import OF_RECORD, is_first_piece

RECORD_BYTES_MAX: Final = 128 << 20
"""The maximum size of the steps of a transaction. Each node holds them in memory until their entry is committed."""

INCOMPLETE: Final = "the chunks with its statements are incomplete"

_LENGTH: Final = struct.Struct("<I")
_ENCODE: Final = msgspec.msgpack.Encoder().encode
_DECODE: Final = msgspec.msgpack.Decoder(StepWithResults).decode


class EncodedSteps:
    """The steps of a record in one buffer, `data`, where each encoded step follows its length.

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

    def entry_for(self, outcome: Recorded) -> LargeRecorded:
        """The entry that follows the pieces of these steps."""
        return LargeRecorded(**msgspec.structs.asdict(outcome), steps_checksum=zlib.crc32(self.data))


class AfterPieces(bytes):
    """An encoded entry, with the steps in the pieces before it."""

    steps: EncodedSteps

    def __new__(cls, payload: bytes, steps: EncodedSteps) -> Self:
        entry = super().__new__(cls, payload)
        entry.steps = steps
        return entry


def decode_with_steps(payload: bytes) -> tuple[Recorded, Iterable[Step]]:
    """Decode an entry and its steps, which are in the entry itself or in the pieces before it. Raises ValueError."""
    entry = decode_recorded(payload)
    if entry.steps_checksum is None:
        # The entry contains its steps. Any pieces before it were left by an interrupted leader, and are ignored.
        return entry, entry.steps
    if not isinstance(payload, AfterPieces) or zlib.crc32(payload.steps.data) != entry.steps_checksum:
        raise ValueError(INCOMPLETE)
    return entry, payload.steps


def is_piece_of_record(batch: Batch) -> bool:
    """Whether a batch is a piece of a SQLite record. An empty piece, which cancels the earlier ones, counts too."""
    if batch.kind != Kind.EFFECTS:
        return False
    piece = next(batch.each_payload())
    return not piece or bool(piece[0] & OF_RECORD)


class RecordPieces:
    """Collects the pieces of a record for a reader of the log. Any other batch ends them.

    first_index: the index of the first piece that it holds, or 0 if it holds none.
    """

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self.first_index: LogIndex = 0
        self._steps = EncodedSteps()
        self._is_complete = False

    def add(self, batch: Batch, whole: EncodedSteps | None = None) -> None:
        """Add the piece in this batch to the current record.

        whole: all steps of the record, if the caller has them. They then need no second copy.
        """
        piece = batch.only_payload()
        if is_first_piece(piece):
            # Drop any earlier pieces, because the leader has restarted or abandoned their record.
            self.clear()
        if not piece:
            return
        self.first_index = self.first_index or batch.first_index
        if whole is not None:
            self._steps, self._is_complete = whole, True
        if not self._is_complete:
            self._steps.data.extend(memoryview(piece)[1:])

    def join(self, payload: bytes) -> bytes:
        """Attach the collected steps to the entry that follows their pieces, for `decode_with_steps`."""
        return AfterPieces(payload, self._steps) if self.first_index else payload
