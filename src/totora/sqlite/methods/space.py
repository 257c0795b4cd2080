"""`SpaceCheck`: refuses a write that does not fit on the leader's disk, before it is logged.

A node must apply a committed entry, and stops if its disk is full. Nodes usually have equal disks, so one large write
could stop all of them. After the commit, it needs room in the log, in SQLite's WAL, and in the file.
"""

from __future__ import annotations

import sqlite3
from contextlib import suppress
from math import ceil
from typing import Final

from ...class_names import encoded_as
from ...raft.node.node_context import NodeContext
from ..disk.files import PAGE_BYTES, WRITER_CACHE_KIB
from ..schema.own_tables import count_pages, count_used_pages, schema_version
from .recording import TransactionLost
from .store import RecordedStore

SMALL_BYTES: Final = 1 << 20
"""The size of a small write. One that changes less is never refused, so that users can still delete rows."""

BRIEF_NS: Final = 10_000_000
"""The running time from which the disk space for a write is checked, although the write looks small.

Statements cannot fill SQLite's cache in less, and `sqlite3` has no other sign that they have rewritten many pages.
"""

_CACHE_BYTES: Final = WRITER_CACHE_KIB << 10


@encoded_as("totora.sqlite.methods.space:NoSpace")
class NoSpace(TransactionLost):
    """A write does not fit on the leader's disk. Closing its connection also frees what it has added to the WAL."""


class SpaceCheck:
    """Checks that one write fits on the leader's disk, while it runs in the machine's thread.

    Create it before the first statement. Without a node, it refuses nothing.

    first_changes: the `total_changes` of its connection before the write.
    """

    def __init__(self, store: RecordedStore, node: NodeContext | None, first_changes: int) -> None:
        self._store, self._node, self._first_changes = store, node, first_changes
        self._first_wal_bytes = store.changes.wal_bytes
        self._checked_bytes = store.known_pages * PAGE_BYTES
        """The estimated size at the last check of the disk space: the database, the log entry, and a page for each
        changed row.
        """
        self._unchecked_ns = 0
        self._is_large = self._is_near_limit = False

    def require(
        self, record_bytes: int, spent_ns: int, writer: sqlite3.Connection, *, is_last: bool = True
    ) -> None:
        """Raise NoSpace unless the write still fits on the disk. A small and brief write makes no system call here.

        spent_ns: how long its statements have run since the previous call.
        is_last: whether it is logged next.
        """
        if self._node is None or (disk_usage := self._node.ports.disk_usage) is None:
            return
        pages = count_pages(writer)
        size_bytes = (pages + writer.total_changes - self._first_changes) * PAGE_BYTES + record_bytes
        self._unchecked_ns += spent_ns
        has_grown = size_bytes - self._checked_bytes >= SMALL_BYTES or self._unchecked_ns >= BRIEF_NS
        if has_grown or self._is_near_limit or (is_last and self._is_large):
            self._checked_bytes, self._unchecked_ns = size_bytes, 0
            # If the disk fails, the check is skipped, because the log and the store report that failure themselves.
            with suppress(OSError):
                needed_bytes = self._needed_bytes(writer, record_bytes, self._node.settings.segment_bytes)
                self._is_large = needed_bytes > 0
                if self._is_large and (disk := disk_usage()).total_bytes:  # Some file systems report no size.
                    # If the disk is nearly full, each further statement is checked, because a commit cannot tell its
                    # client why it has failed.
                    self._is_near_limit = disk.free_bytes < 2 * (needed_bytes + _CACHE_BYTES)
                    if disk.free_bytes < needed_bytes:
                        raise NoSpace(
                            f"needs about {ceil(needed_bytes / (1 << 20)):,} MiB more of the leader's disk, which "
                            f"has only {disk.free_bytes >> 20:,} MiB free (free disk space; deletes of at most 250 "
                            "rows, including cascades and triggers, still pass)"
                        )
        # The database's size is not remembered after a large write, because that write may yet be undone, and its retry
        # must count as large too.
        if is_last and not self._is_large:
            self._store.known_pages = pages

    def _needed_bytes(self, writer: sqlite3.Connection, record_bytes: int, segment_bytes: int) -> int:
        """Estimate the disk space that the write still needs for the log, the WAL and the file.

        Return 0 if it is small.
        """
        store = self._store
        former_pages = count_used_pages(store.committed)
        added_pages = max(0, count_used_pages(writer) - former_pages)
        # SQLite does not tell which pages it has rewritten. So all of them count after a change of the schema, which
        # reports no rows, and otherwise one for each changed row.
        rewritten_pages = former_pages
        if schema_version(writer) == schema_version(store.committed):
            rewritten_pages = min(former_pages, writer.total_changes - self._first_changes)
        changed_bytes = max(added_pages, rewritten_pages) * PAGE_BYTES
        # SQLite writes to the WAL before a commit only if its cache is full of changed pages.
        is_cache_full = store.measure_wal() > self._first_wal_bytes
        wal_bytes = _CACHE_BYTES if is_cache_full else min(_CACHE_BYTES, max(changed_bytes, record_bytes))
        if wal_bytes < SMALL_BYTES:
            return 0
        if record_bytes >= SMALL_BYTES:  # The log allocates whole segments.
            record_bytes = ceil(record_bytes / segment_bytes) * segment_bytes
        file_bytes = max(0, count_pages(writer) * PAGE_BYTES - store.file.path.stat().st_size)
        return record_bytes + wal_bytes + file_bytes
