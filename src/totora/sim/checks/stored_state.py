"""`StoredState`: checks the derived values in everything that a node writes to its simulated disk."""

from dataclasses import dataclass
from itertools import groupby

import msgspec

from ...raft.core.raft import Raft
from ...raft.core.summary import LogSummary
from ...raft.storage import segment, snapshot_format
from ...raft.storage.identity import IDENTITY, read_identity
from ...raft.storage.record import Record, RecordType
from ...raft.storage.recovery import valid_records
from ...raft.storage.segment import FIRST_RECORD, Footer, SegmentHeader
from ...raft.storage.snapshots import index_of
from ...trace.spec.rules import require
from ...types import NodeId
from ..env.disk import Change, MemoryDisk, Renamed, Written
from .derived_state import DerivedState, PlainLog

_SALT_BYTES = 4


@dataclass(slots=True)
class _Segment:
    """A segment as it was written. logs: for each offset at which a record ends, the log up to there."""

    header: SegmentHeader
    logs: dict[int, PlainLog]


class StoredState:
    """Checks the log records and snapshots that a node writes to its disk. Its methods raise Violation.

    It reads only copies of files, so it neither causes nor meets faults of the disk.
    """

    def __init__(self, node: NodeId, disk: MemoryDisk, derived: DerivedState) -> None:
        self._node = node
        self._disk = disk
        self._derived = derived
        self._by_salt: dict[int, _Segment] = {}

    def changed(self, change: Change) -> None:
        match change:
            case Written(offset, data):
                self._check_records(offset, data)
            case Renamed(name) if segment.number_of(name):
                header = self._header(name)
                log = self._derived.log(self._node, header.prev_log_index, header.prev_log_term)
                self._by_salt[header.salt] = _Segment(header, {FIRST_RECORD: log})
            case Renamed(name) if index_of(name):
                self._check_snapshot(name)
            case Renamed():
                pass

    def _header(self, name: str) -> SegmentHeader:
        copy = self._disk.copy((IDENTITY, name))
        return segment.read_header(copy, name, copy.open(name), bytes.fromhex(read_identity(copy).store_id))

    def _check_snapshot(self, name: str) -> None:
        header = snapshot_format.read_header(self._disk.copy((name,)).open(name))
        log = self._derived.log(self._node, header.last_included_index, header.last_included_term)
        log.check_summary(self._node, LogSummary.decode(header.summary), "in a snapshot")

    def _check_records(self, offset: int, data: bytes) -> None:
        known = self._by_salt.get(int.from_bytes(data[:_SALT_BYTES], "little"))
        if known is None:
            return  # Every record begins with the salt of its segment, so this is other data.
        for record in segment.records_of(data, known.header, offset):
            why = f"leaves a gap before offset {record.offset} in segment {known.header.number}"
            require(record.offset in known.logs, "Record Offset", self._node, why)
            log = known.logs[record.end] = self._log_after(record, known.logs[record.offset])
            where = f"in a record of type {record.type.name}"
            self._derived.check_commit_index(self._node, log, record.commit_index, where)
            if record.type == RecordType.FOOTER:
                self._check_footer(msgspec.msgpack.decode(record.payload, type=Footer), known, log)

    def _log_after(self, record: Record, before: PlainLog) -> PlainLog:
        if record.type == RecordType.BATCH:
            batch = record.batch()
            return self._derived.log(self._node, batch.last_index, batch.term)
        return before.upto(record.truncate_after()) if record.type == RecordType.TRUNCATION else before

    def _check_footer(self, footer: Footer, known: _Segment, log: PlainLog) -> None:
        # Check only up to the footer's last index, because the next segment may replace the later entries.
        log = log.upto(footer.last_index)
        self._derived.check_commit_index(self._node, log, footer.commit_index, "in a footer")
        if footer.summary:
            log.check_summary(self._node, LogSummary.decode(footer.summary), "in a footer")
        batches = log.batches(known.header.first_index)
        runs = [(next(run).first_index, term) for term, run in groupby(batches, lambda batch: batch.term)]
        fields = {
            "indexes": (footer.first_index, footer.last_index) == (known.header.first_index, log.last_index),
            "terms": footer.runs == runs,
            "sizes": all(batch.size_bytes <= footer.largest_batch_bytes for batch in batches),
            "offsets": all(known.logs.get(offset) is log.upto(index - 1) for index, offset in footer.sparse),
        }
        for name, holds in fields.items():
            require(holds, "Footer", self._node, f"writes wrong {name} for segment {known.header.number}")

    def check_clean_stop(self, raft: Raft) -> None:
        """Check the end of the log after a node with a sound disk has stopped normally."""
        name = max(filter(segment.number_of, self._disk.names))
        records, _ = valid_records(bytes(self._disk.names[name].durable[FIRST_RECORD:]), self._header(name))
        if not records:
            return
        last = records[-1][0]
        require(last.type == RecordType.MARK, "Clean Stop", self._node, f"leaves {name} without a mark")
        if raft.state.unpersisted is None:
            why = f"stores the commit index {last.commit_index}, but knows {raft.commit_index}"
            require(last.commit_index >= raft.commit_index, "Clean Stop", self._node, why)
