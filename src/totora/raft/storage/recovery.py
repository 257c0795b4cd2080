"""Opens a log: finds its segments, reads their content, and finds the beginning of a torn tail.

Sealed segments are described by their footers. Only the newest segment is read, and earlier ones that contain entries not known
to be committed. Damage before an offset that is known to be synced is corruption: it is reported, and nothing is truncated.
Damage after this offset is the torn tail of a write that was never acknowledged: it is truncated.

A snapshot replaces the log up to its last entry, so earlier entries may be missing in the log. If the log ends before that entry
or contains a different one there, the log begins again after the snapshot.
"""

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from ...config import Threshold, default_threshold
from ...errors import ConfigurationError, ProtocolError, StorageError
from ...ports import Disk
from ...types import LogIndex, Term
from ..core.batch import Batch
from ..core.configuration import Configuration
from ..core.effects import Base, HardState
from ..core.log import Recovered
from ..core.summary import LogSummary, Snapshot
from .closing import CLOSED, read_closed
from .record import Record, RecordType, find_record, is_of_later_version
from .segment import (
    FIRST_RECORD,
    REPLACE_NODE,
    RESTORE_FILE,
    SPARSE_BYTES,
    SegmentHeader,
    name_of,
    named,
    number_of,
    opened,
    read_footer,
    read_header,
    records_of,
)
from .snapshots import index_of, snapshot_name

_ZEROS: Final = bytes(64 << 10)
_SALT_BYTES: Final = 4

TAIL_BYTES_MAX: Final = 4 << 20
SETTLE_BATCHES: Final = 1_024
"""The number of batches after which recovery frees the data for reverting committed ones, to limit its memory."""

Scan = list[tuple[Record, Batch | None]]

Kept = tuple[Snapshot, LogSummary]
"""The newest valid snapshot, and the summary of the log up to its last entry. The summary must not be changed."""


@dataclass(slots=True, eq=False)
class Extent:
    """A segment and the entries that it contains, from `first_index` to `last_index`. There are none if `last_index` is smaller.

    end: the offset after the last record.
    commit_index: the commit index in the footer.
    summary_index: the last entry that the summary in the footer includes; None: there is no summary. The summary is large, so it
        is read only when it is needed.
    sparse: (first index, offset) of some batches, ascending; None: the list is in the footer, and is read when it is needed.
    runs: (first index, term) for each term.
    sealed: whether the segment has a footer.
    cut: whether the end was truncated and nothing was written after that. The next batch must be added to `sparse`.
    """

    header: SegmentHeader
    last_index: LogIndex
    end: int = FIRST_RECORD
    commit_index: LogIndex = 0
    summary_index: LogIndex | None = None
    sparse: list[tuple[LogIndex, int]] | None = field(default_factory=list)
    runs: list[tuple[LogIndex, Term]] = field(default_factory=list)
    largest_batch_bytes: int = 0
    sealed: bool = False
    cut: bool = False

    @property
    def name(self) -> str:
        return name_of(self.header.number)

    @property
    def first_index(self) -> LogIndex:
        return self.header.first_index

    def note(self, batch: Batch, offset: int, sparse_bytes: int) -> None:
        """Add a batch that was written at `offset`. `sparse_bytes` is the distance between entries of `sparse`."""
        assert self.sparse is not None, "a sealed segment is not written"
        if self.cut or not self.sparse or offset - self.sparse[-1][1] >= sparse_bytes:
            self.sparse.append((batch.first_index, offset))
        self.cut = False
        if not self.runs or self.runs[-1][1] != batch.term:
            self.runs.append((batch.first_index, batch.term))
        self.last_index = batch.last_index
        self.largest_batch_bytes = max(self.largest_batch_bytes, batch.size_bytes)

    def truncate_after(self, index: LogIndex) -> None:
        # Create new lists, because a reader on another thread may use the old ones. Set `last_index` first: with
        # the new list and the old `last_index`, a reader would look for batches that are not written yet.
        self.last_index = index
        if self.sparse is not None:
            self.sparse = [entry for entry in self.sparse if entry[0] <= index]
        self.runs = self.runs[: bisect_right(self.runs, index, key=lambda run: run[0])]
        self.cut = True


@dataclass(slots=True)
class Tail:
    """The end of the newest segment, as it was read.

    start: everything before this offset is known to be synced.
    data: the valid records from there on.
    torn_bytes: the number of bytes to erase after them.
    """

    start: int = FIRST_RECORD
    data: bytes = b""
    torn_bytes: int = 0


@dataclass(slots=True)
class LogContents:
    """The content of a log. `extents` are in ascending order, and the log continues in the last one.

    marked_index: the commit index in the `MARK` record at the end of the newest segment. 0 if the segment has no
        records; None if it ends with another record.
    unsealed: the summary at the end of the last segment but one, if a crash prevented its footer; empty: the summary is not
        known.
    unused: names of segments that are not part of the log.
    snapshot: the snapshot that replaces the entries before the log.
    base: the last entry and the summary of the snapshot, if the log must begin again after it.
    """

    extents: list[Extent]
    hard_state: HardState
    commit_index: LogIndex
    summary: LogSummary
    batches: list[Batch]
    tail: Tail
    marked_index: LogIndex | None
    unsealed: bytes | None
    unused: list[str]
    snapshot: Snapshot | None = None
    base: Base | None = None

    def recovered(self) -> Recovered:
        """Return the log and the hard state with which the node starts.

        If the log must begin again after a snapshot, this describes the new, empty log.
        """
        if self.base is not None:
            return Recovered(
                hard_state=self.hard_state,
                commit_index=self.base.index,
                base_index=self.base.index,
                base_term=self.base.term,
                runs=[],
                last_index=self.base.index,
                summary=self.base.summary.copy(),
                tail=[],
                largest_batch_bytes=0,
                snapshot=self.snapshot,
            )
        first = self.extents[0].header
        runs: list[tuple[LogIndex, Term]] = []
        for extent in self.extents:
            runs += [run for run in extent.runs if not runs or run[1] != runs[-1][1]]
        return Recovered(
            hard_state=self.hard_state,
            commit_index=self.commit_index,
            base_index=first.prev_log_index,
            base_term=first.prev_log_term,
            runs=runs,
            last_index=self.extents[-1].last_index,
            summary=self.summary.copy(),
            tail=self.batches,
            largest_batch_bytes=max(extent.largest_batch_bytes for extent in self.extents),
            snapshot=self.snapshot,
        )


def term_at(extents: Sequence[Extent], base: tuple[LogIndex, Term], index: LogIndex) -> Term | None:
    """Return the term of the entry at `index`, or None if it is neither in these segments nor at `base`, the entry
    before them.
    """
    for extent in reversed(extents):
        if extent.first_index <= index <= extent.last_index:
            return extent.runs[bisect_right(extent.runs, index, key=lambda run: run[0]) - 1][1]
    return base[1] if index == base[0] else None


def recover(
    disk: Disk,
    store_id: bytes,
    configuration: Configuration,
    kept: Kept | None = None,
    threshold: Threshold = default_threshold,
) -> LogContents | None:
    """Read the log on `disk` and change nothing. Returns None if there are no segments.

    Raises StorageError for damaged or missing files, and ConfigurationError for files of another directory or a later
    release.
    """
    with named(disk, ""):
        names = disk.list()
    numbers = [number for name in names if (number := number_of(name)) is not None]
    if not numbers:
        return None
    reach = kept[0].last_included_index if kept else 0
    extents = _needed_segments(disk, names, _chain(disk, store_id, set(numbers)), reach)
    used = {extent.header.number for extent in extents}
    unused = [name_of(number) for number in numbers if number not in used]
    for name in unused:
        _require_own(disk, store_id, name)
    closed = _as_closed(disk, extents, reach) if CLOSED in names else None
    found, commit_index = closed or _read(disk, extents, configuration, kept, threshold)
    _check_chain(disk, extents)
    found.unused = unused
    if kept is not None:
        _compare(disk, found, kept, commit_index)
    return found


def _as_closed(disk: Disk, extents: list[Extent], reach: LogIndex) -> tuple[LogContents, LogIndex] | None:
    """Recover the log from the file CLOSED of a clean stop, without reading the whole newest segment.

    Returns the same as `_read`, or None if the file cannot be used.
    """
    *older, extent = extents
    if not all(each.sealed for each in older) or (read := read_closed(disk, extent.header)) is None:
        return None
    closed, start, data = read
    footer, (records, end) = closed.footer, valid_records(data, extent.header, start)
    batches = [batch for _, batch in records if batch is not None]
    is_truncated = any(record.type == RecordType.TRUNCATION for record, _ in records)
    if end != closed.end or is_truncated or reach > footer.commit_index:
        return None
    summary, index = LogSummary.decode(closed.committed), footer.commit_index
    for batch in batches:
        if batch.first_index > index:
            # Uncommitted batches are added one by one, so that a truncation can still revert them.
            summary.append(batch)
    if summary.encode() != footer.summary:
        return None
    extent.last_index, extent.end, extent.largest_batch_bytes = (
        footer.last_index,
        end,
        footer.largest_batch_bytes,
    )
    extent.runs, extent.sparse = footer.runs, footer.sparse
    return LogContents(extents, closed.hard_state, index, summary, batches, Tail(end), index, None, []), index


def _read(
    disk: Disk, extents: list[Extent], configuration: Configuration, kept: Kept | None, threshold: Threshold
) -> tuple[LogContents, LogIndex]:
    """Recover the log by reading the records that no usable footer describes.

    Returns its content, and the commit index that the log itself has stored, regardless of the snapshot.
    """
    reach = kept[0].last_included_index if kept else 0
    newest, tail = _scan_newest(disk, extents[-1])
    scans = {len(extents) - 1: newest}
    begin = _start_of_fold(disk, extents, max(_commit_index(extents, scans), reach), configuration, kept)
    for at in range(len(extents) - 1):
        if at >= begin.at or not extents[at].sealed:
            scans[at] = _scan_older(disk, extents[at], extents[at + 1].header)
    # Compute the commit index again, because a segment without a footer has it only in the records just scanned.
    commit_index = _commit_index(extents, scans)
    found = _fold(extents, begin, scans, max(commit_index, reach), threshold)
    found.tail = tail
    return found, commit_index


def _commit_index(extents: list[Extent], scans: dict[int, Scan]) -> LogIndex:
    """Return the highest commit index in the footers and in the records that were read.

    Each counts only for the entries that the log had at its position. Earlier releases also stored indexes of entries that
    they had not written yet, and after a crash other entries may have these indexes.
    """
    known = [min(extent.commit_index, extent.last_index) for extent in extents]
    for at, scan in scans.items():
        last_index = extents[at].first_index - 1
        for record, batch in scan:
            if batch is not None:
                last_index = batch.last_index
            elif record.type == RecordType.TRUNCATION:
                last_index = record.truncate_after()
            known.append(min(record.commit_index, last_index))
    return max(known)


def _compare(disk: Disk, found: LogContents, kept: Kept, commit_index: LogIndex) -> None:
    """Decide whether the log continues after the snapshot, or must begin again there. The result is in `found.base`.

    Raises StorageError if the log contains a different committed entry at the end of the snapshot.
    """
    found.snapshot, summary = kept
    index, term = found.snapshot.last_included_index, found.snapshot.last_included_term
    first = found.extents[0].header
    held = term_at(found.extents, (first.prev_log_index, first.prev_log_term), index)
    if held == term:
        return
    if held is not None and index <= commit_index:
        raise StorageError(
            f"{disk.path}/{snapshot_name(index)}",
            None,
            f"ends with an entry of term {term:,}, which the log holds committed of term {held:,}: one of them is of "
            "another copy, put the right one back",
        )
    found.base = Base(index, term, summary)
    # The snapshot does not prove that any entry of this log is committed. A footer or a final record is still written
    # to the log before it is replaced, and must not store the snapshot's index as its commit index.
    found.commit_index = commit_index
    if found.unsealed is not None:
        found.unsealed = b""


def _chain(disk: Disk, store_id: bytes, numbers: set[int]) -> list[Extent]:
    """Follow the predecessors from the newest segment to the oldest one that exists. Returns them in ascending order."""
    extents: list[Extent] = []
    number = max(numbers)
    while number in numbers:
        name = name_of(number)
        with named(disk, name), opened(disk, name) as file:
            header = read_header(disk, name, file, store_id, RESTORE_FILE if extents else REPLACE_NODE)
            sealed = read_footer(file, header)
        extent = Extent(header, header.first_index - 1)
        if sealed is not None:
            # A segment is sealed only after its successor exists. So the newest file is lost, and continuing here would
            # silently forget votes and acknowledged entries.
            if not extents:
                raise StorageError(
                    f"{disk.path}/{name}",
                    None,
                    f"complete, but the segment that follows it is missing: find that file, or {REPLACE_NODE}",
                )
            footer, extent.end = sealed
            extent.sealed, extent.sparse = True, None
            extent.last_index, extent.runs = footer.last_index, footer.runs
            extent.commit_index = footer.commit_index
            extent.summary_index = footer.last_index if footer.summary else None
            extent.largest_batch_bytes = footer.largest_batch_bytes
        if extents and extent.last_index >= extents[-1].first_index:
            # The later segment replaces the entries from its first index on.
            extent.truncate_after(extents[-1].first_index - 1)
        extents.append(extent)
        number = header.predecessor
    extents.reverse()
    return extents


def _needed_segments(disk: Disk, names: list[str], extents: list[Extent], reach: LogIndex) -> list[Extent]:
    """Return the segments of the log, from the first one before which no needed entry is missing.

    names: the names of all files in the directory.
    reach: the last entry in the snapshot; 0: there is no snapshot.
    """
    for at, extent in enumerate(extents):
        if extent.header.can_begin and extent.header.prev_log_index <= reach:
            return extents[at:]
    first = extents[0].header
    needed = next((extent.header.prev_log_index for extent in extents if extent.header.can_begin), None)
    snapshots = [name for name in names if needed is not None and (index_of(name) or 0) >= needed]
    if snapshots:
        # The newest valid snapshot ends at `reach`, before the log begins. So this later snapshot must be damaged.
        raise StorageError(
            f"{disk.path}/{snapshots[-1]}",
            None,
            f"damaged, and the log starts after it: {RESTORE_FILE}, or replace this node by a new one",
        )
    if first.predecessor:
        path, why = name_of(first.predecessor), f"missing, {extents[0].name} follows it: {RESTORE_FILE}"
        if needed is not None:
            why += f", or {snapshot_name(needed)}, or a later snapshot"
        raise StorageError(f"{disk.path}/{path}", None, why)
    raise StorageError(
        f"{disk.path}/{snapshot_name(needed or first.first_index - 1)}",
        None,
        f"missing, the log starts after it with {extents[0].name}: {RESTORE_FILE}, or a later snapshot",
    )


def _require_own(disk: Disk, store_id: bytes, name: str) -> None:
    """Raise an error if a segment does not belong to this log. Only its own segments may be removed."""
    with named(disk, name), opened(disk, name) as file:
        read_header(disk, name, file, store_id)


def _check_chain(disk: Disk, extents: list[Extent]) -> None:
    """Raise StorageError if a segment does not continue where its predecessor ends."""
    for extent, successor in pairwise(extents):
        if extent.last_index + 1 != successor.first_index or extent.end != successor.header.predecessor_end:
            raise StorageError(
                f"{disk.path}/{extent.name}",
                None,
                f"{successor.name} does not continue it: one of them belongs to another copy, restore the right one",
            )


@dataclass(slots=True)
class _Begin:
    """The point from which recovery rebuilds the log's summary by replaying records (see `_fold`).

    at: the position of the first segment in the list.
    summary: the summary of the entries before.
    skip: entries up to this index are already included in the summary.
    """

    at: int
    summary: LogSummary
    skip: LogIndex


def _start_of_fold(
    disk: Disk,
    extents: list[Extent],
    commit_index: LogIndex,
    configuration: Configuration,
    kept: Kept | None,
) -> _Begin:
    """Choose the `LogSummary` to which recovery adds the later records: that of the snapshot, or the newest committed
    one in a footer.

    The summary that includes more entries is used.
    """
    covered = 0
    if kept is not None:
        reach = kept[0].last_included_index
        covered = sum(extent.first_index - 1 <= reach for extent in extents[1:])
    for at in range(len(extents) - 2, covered - 1, -1):
        extent = extents[at]
        if extent.summary_index is None or extent.summary_index > min(commit_index, extent.last_index):
            continue
        with named(disk, extent.name), opened(disk, extent.name) as file:
            sealed = read_footer(file, extent.header)
        if sealed is not None:
            return _Begin(at + 1, LogSummary.decode(sealed[0].summary), 0)
    if kept is not None:
        return _Begin(covered, kept[1].copy(), kept[0].last_included_index)
    return _Begin(0, LogSummary(configuration), 0)


# -- reading records


def valid_records(data: bytes, header: SegmentHeader, start: int = FIRST_RECORD) -> tuple[Scan, int]:
    """Return the records of a segment up to the first invalid one, and the offset after them. Batches are verified and
    decoded.

    data: the content of the segment, from the record at `start` on.
    """
    records: Scan = []
    end = start
    for record in records_of(data, header, start):
        batch = None
        if record.type == RecordType.BATCH:
            try:
                batch = record.batch()
            except ProtocolError:
                break
        records.append((record, batch))
        end = record.end
    return records, end


def _read_records(disk: Disk, extent: Extent) -> bytes:
    with named(disk, extent.name, FIRST_RECORD), opened(disk, extent.name) as file:
        return file.pread(file.size() - FIRST_RECORD, FIRST_RECORD)


def _scan(disk: Disk, extent: Extent) -> tuple[bytes, Scan, int]:
    """Return a segment's data after its header, its valid records, and the offset where they end.

    Raises StorageError if the file cannot be read, and ConfigurationError for a record of a later release.
    """
    data, header = _read_records(disk, extent), extent.header
    records, end = valid_records(data, header)
    if is_of_later_version(data, end - FIRST_RECORD, header.salt, header.number, end):
        raise ConfigurationError(
            f"{disk.path}/{extent.name} at offset {end:,} holds what a later version of totora wrote: upgrade this one"
        )
    return data, records, end


def _scan_newest(disk: Disk, extent: Extent) -> tuple[Scan, Tail]:
    """Read the newest segment, and decide whether invalid data after its records is a torn tail or damage.

    A valid record further on does not prove damage, because a crash may keep any blocks of an unsynced write. Only a
    record that says the invalid offset was already synced does. Cutting the log there could lose acknowledged entries,
    so StorageError is raised instead.
    """
    data, records, end = _scan(disk, extent)
    header = extent.header
    filled = _filled(data)
    behind = find_record(data, end - FIRST_RECORD, header.salt, header.number, FIRST_RECORD, filled)
    while behind is not None:
        if behind.synced > end:
            raise StorageError(
                f"{disk.path}/{extent.name}",
                end,
                f"damaged: the data here was on stable storage, as a record at {behind.offset:,} says; nothing was "
                f"cut; {REPLACE_NODE}",
            )
        start = behind.offset + 1 - FIRST_RECORD
        behind = find_record(data, start, header.salt, header.number, FIRST_RECORD, filled)
    extent.end = end
    synced_end = max((record.synced for record, _ in records), default=FIRST_RECORD)
    unsynced = data[synced_end - FIRST_RECORD : end - FIRST_RECORD]
    torn_bytes = max(0, _last_salt_end(data, header, filled) + FIRST_RECORD - end)
    return records, Tail(synced_end, unsynced, torn_bytes)


def _last_salt_end(data: bytes, header: SegmentHeader, filled: int) -> int:
    """Return the position after the last occurrence of the salt, the random marker that begins each record of a
    segment.

    Invalid records count too.
    """
    salt = header.salt.to_bytes(_SALT_BYTES, "little")
    at = data.rfind(salt, 0, filled)
    return at + len(salt) if at >= 0 else 0


def _filled(data: bytes) -> int:
    """Return the position in a segment's data after which no record begins, because only zeros follow. Searching them
    for records would take much longer.
    """
    end = len(data)
    while data.endswith(_ZEROS, 0, end):
        end -= len(_ZEROS)
    # Include a few of the zeros, because the random marker (salt) at the start of a record may itself end with zero
    # bytes.
    return min(len(data), end + _SALT_BYTES)


def _scan_older(disk: Disk, extent: Extent, successor: SegmentHeader) -> Scan:
    _, records, end = _scan(disk, extent)
    if end < successor.predecessor_end:
        raise StorageError(
            f"{disk.path}/{extent.name}",
            end,
            f"damaged: the data here was on stable storage; nothing was cut: {RESTORE_FILE}",
        )
    extent.end = successor.predecessor_end
    return records


# -- folding


def _fold(
    extents: list[Extent],
    begin: _Begin,
    scans: dict[int, Scan],
    commit_index: LogIndex,
    threshold: Threshold,
) -> LogContents:
    """Replay the records that were read, to rebuild the hard state, the summary and the index of each segment."""
    sparse_bytes, settle_batches = threshold(SPARSE_BYTES), threshold(SETTLE_BATCHES)
    folded = begin.summary
    hard_state = HardState()
    batches: list[Batch] = []
    unsealed: bytes | None = None
    for at in sorted(scans):
        extent = extents[at]
        if at - 1 not in scans:
            batches = []
        # The summary already includes the segments before `begin`. Such a segment is read only because it has no valid
        # footer.
        folds = at >= begin.at
        extent.runs, extent.sparse, extent.last_index, extent.cut = [], [], extent.first_index - 1, False
        hard_state = extent.header.hard_state
        for record, batch in scans[at]:
            if batch is not None:
                extent.note(batch, record.offset, sparse_bytes)
                batches.append(batch)
                if folds and batch.first_index > begin.skip:
                    folded.append(batch)
                if len(batches) % settle_batches == 0:
                    # Entries that were committed when this record was written are never truncated.
                    folded.settle(min(record.commit_index, batch.last_index))
            elif record.type == RecordType.HARD_STATE:
                hard_state = record.hard_state()
            elif record.type == RecordType.TRUNCATION:
                batches = _truncate(extent, folded, batches, record.truncate_after())
        if at + 1 < len(extents) and extent.last_index >= extents[at + 1].first_index:
            batches = _truncate(extent, folded, batches, extents[at + 1].first_index - 1)
        if at == len(extents) - 2 and not extent.sealed:
            unsealed = folded.encode() if extent.last_index >= begin.skip else b""
    commit_index = min(commit_index, extents[-1].last_index)
    folded.settle(commit_index)
    for extent in extents:
        if extent.sealed:
            extent.sparse = None
    marked_index = _marked_index(scans[len(extents) - 1])
    batches = _newest(batches, threshold(TAIL_BYTES_MAX))
    return LogContents(extents, hard_state, commit_index, folded, batches, Tail(), marked_index, unsealed, [])


def _marked_index(newest: Scan) -> LogIndex | None:
    if not newest:
        return 0
    last, _ = newest[-1]
    return last.commit_index if last.type == RecordType.MARK else None


def _truncate(extent: Extent, summary: LogSummary, batches: list[Batch], index: LogIndex) -> list[Batch]:
    extent.truncate_after(index)
    summary.truncate_after(index)
    return [batch for batch in batches if batch.last_index <= index]


def _newest(batches: list[Batch], max_bytes: int) -> list[Batch]:
    size_bytes = 0
    for at in range(len(batches) - 1, -1, -1):
        size_bytes += len(batches[at].data)
        if size_bytes > max_bytes:
            return batches[at + 1 :]
    return batches
