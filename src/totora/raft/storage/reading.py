"""Reads verified batches from the segments of a log, and searches them for damage."""

from bisect import bisect_right
from collections import deque
from collections.abc import Generator, Iterator
from contextlib import closing
from typing import Final

from ...errors import ProtocolError, StorageError
from ...ports import Disk, File
from ...types import LogIndex
from ..core.batch import Batch
from .record import RECORD_HEADER_BYTES, RecordType, read_record
from .recovery import Extent, valid_records
from .segment import FIRST_RECORD, REPLACE_NODE, RESTORE_FILE, named, opened, read_footer

INDEXES_MAX: Final = 8
"""The maximum number of sealed segments whose sparse index is kept in memory."""

READ_BYTES: Final = 256 << 10


class Segments:
    """The segments of a log. They may be read on another thread than the one that writes.

    extents: ascending. The writer replaces this tuple, so that a reader keeps the one with which it began.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._loaded: deque[Extent] = deque()
        self.extents: tuple[Extent, ...] = ()

    def closed(self) -> StorageError:
        return StorageError(self._disk.path, None, "the log is closed: open it again")

    def read(self, first_index: LogIndex, last_index: LogIndex, max_bytes: int) -> list[Batch]:
        """Read whole, verified batches across segments, as `LogStore.read` describes."""
        extents = self.extents
        if not extents:
            raise self.closed()
        at = bisect_right(extents, first_index, key=lambda extent: extent.first_index) - 1
        batches: list[Batch] = []
        if at < 0:
            return batches  # The entries were compacted after the read was requested.
        size_bytes = 0
        extent = extents[at]
        try:
            for extent in extents[at:]:
                if extent.first_index > last_index:
                    break
                sparse, first = self._sparse(extent), max(first_index, extent.first_index)
                with closing(batches_of(self._disk, extent, sparse, first, last_index)) as found:
                    for batch in found:
                        size_bytes += len(batch.data)
                        follows = not batches or batch.first_index == batches[-1].last_index + 1
                        if not follows or (batches and size_bytes > max_bytes):
                            return batches
                        batches.append(batch)
        except StorageError:
            if extent not in self.extents:
                return batches  # The segment was removed from the log during this read.
            raise
        return batches

    def _sparse(self, extent: Extent) -> list[tuple[LogIndex, int]]:
        sparse = extent.sparse
        if sparse is None:
            with named(self._disk, extent.name), opened(self._disk, extent.name) as file:
                sealed = read_footer(file, extent.header)
            if sealed is None:
                raise damage(self._disk, extent, extent.end)
            extent.sparse = sparse = sealed[0].sparse
            self._loaded.append(extent)
            if len(self._loaded) > INDEXES_MAX:
                self._loaded.popleft().sparse = None
        return sparse

    def verify(self) -> Iterator[StorageError]:
        """Read the whole log and yield the first damage of each segment."""
        extents = self.extents
        unsealed = extents[-1:]
        if unsealed and unsealed[0].end == FIRST_RECORD:
            # The last segment is empty, so a crash may have prevented the footer of the one before it.
            unsealed = extents[-2:]
        for extent in extents:
            found = find_damage(self._disk, extent, needs_footer=extent not in unsealed)
            if found is not None and extent in self.extents:
                yield found


def batches_of(
    disk: Disk,
    extent: Extent,
    sparse: list[tuple[LogIndex, int]],
    first_index: LogIndex,
    last_index: LogIndex,
) -> Generator[Batch]:
    """Yield the batches of a segment from the one that contains `first_index` to the one that contains `last_index`.

    Truncated batches are skipped. Raises StorageError if the segment is damaged or cannot be read.
    """
    if not sparse:
        return
    last_index = min(last_index, extent.last_index)
    offset = sparse[bisect_right(sparse, (first_index, 1 << 62)) - 1][1]
    with named(disk, extent.name), opened(disk, extent.name) as file:
        yield from _walk(disk, extent, file, sparse, offset, first_index, last_index)


def _walk(
    disk: Disk,
    extent: Extent,
    file: File,
    sparse: list[tuple[LogIndex, int]],
    offset: int,
    first_index: LogIndex,
    last_index: LogIndex,
) -> Generator[Batch]:
    salt, number = extent.header.salt, extent.header.number
    data, base = memoryview(b""), offset
    while True:
        record = read_record(data, offset - base, salt, number, offset)
        if record is None:
            # Usually, the record only extends beyond the data that was read so far.
            data, base = _read_from(file, offset), offset
            record = read_record(data, 0, salt, number, offset)
        if record is None:
            raise damage(disk, extent, offset)
        offset = record.end
        if record.type != RecordType.BATCH:
            continue
        try:
            batch = record.batch()
        except ProtocolError:
            raise damage(disk, extent, record.offset) from None
        alive = sparse[bisect_right(sparse, (batch.first_index, 1 << 62)) - 1][1]
        if alive > record.offset:
            offset = alive  # This batch was truncated, and others were written later.
            continue
        if batch.last_index >= first_index:
            yield batch
        if batch.last_index >= last_index:
            return


def _read_from(file: File, offset: int) -> memoryview:
    """Read `READ_BYTES` of a segment from the record at `offset` on, or that whole record if it is larger."""
    data = file.pread(READ_BYTES, offset)
    size_bytes = RECORD_HEADER_BYTES + int.from_bytes(data[8:12], "little")
    # The length is not verified yet, so a damaged one must not cause a read beyond the end of the file.
    if size_bytes > len(data) and offset + size_bytes <= file.size():
        data = file.pread(size_bytes, offset)
    return memoryview(data)


def damage(disk: Disk, extent: Extent, offset: int, *, has_successor: bool = False) -> StorageError:
    """Return the error for damage at `offset`, with advice that depends on whether the segment is complete.

    has_successor: the segment does not change any more, although it has no valid footer.
    """
    remedy = RESTORE_FILE if extent.sealed or has_successor else REPLACE_NODE
    return StorageError(f"{disk.path}/{extent.name}", offset, f"damaged: not served, not cut; {remedy}")


def find_damage(disk: Disk, extent: Extent, *, needs_footer: bool) -> StorageError | None:
    """Return the first damage in a segment's header, records and (if `needs_footer`) footer, or None."""
    end = extent.end
    try:
        with named(disk, extent.name), opened(disk, extent.name) as file:
            if file.pread(FIRST_RECORD, 0) != extent.header.encode():
                return damage(disk, extent, 0, has_successor=needs_footer)
            data = file.pread(end - FIRST_RECORD, FIRST_RECORD)
            _, valid_end = valid_records(data, extent.header)
            if valid_end < end or (needs_footer and read_footer(file, extent.header) is None):
                return damage(disk, extent, valid_end, has_successor=needs_footer)
    except StorageError as error:
        return error
    return None
