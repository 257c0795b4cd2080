"""`Flushing`: writes a large WAL and its copy to the disk in small steps.

A snapshot keeps SQLite from copying the WAL into the file, so the WAL may grow by gigabytes. Afterwards SQLite would flush all
of the WAL at once, and then all of the file. The syncs of the log would wait for that, until the leader steps down.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event
from typing import Final

from ..raft.system.files import CLOSE_RELEASES_ALL_LOCKS, file_calls

SYNC_BYTES: Final = 16 << 20
"""A file that grows is synced after this much, so that the syncs of the log do not wait for one long flush."""
LARGE_WAL_BYTES: Final = 128 << 20
"""Only a long read lets the WAL grow beyond this."""
SYNC_INTERVAL_S: Final = 0.01


class Flushing:
    """For an open database. Its methods raise OSError if a sync fails."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._wal = path.with_name(f"{path.name}-wal")
        self.wal_bytes = 0
        """The size that was measured last."""
        self._synced_wal_bytes = 0
        self._descriptor: int | None = None
        """Of the database. It stays open, because closing it releases all locks of this process on that file."""

    def measure_wal(self) -> int:
        self.wal_bytes = self._wal.stat().st_size
        return self.wal_bytes

    def after_commit(self) -> None:
        size_bytes = self.measure_wal()
        self._synced_wal_bytes = min(self._synced_wal_bytes, size_bytes)  # SQLite may have shortened it.
        if size_bytes < self._synced_wal_bytes + SYNC_BYTES:
            return
        descriptor = _try_to_open(self._wal)
        if descriptor is None:
            return
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)  # SQLite has no locks on the WAL.
        self._synced_wal_bytes = size_bytes

    @contextmanager
    def during_copy(self) -> Generator[None]:
        """SQLite cannot copy the WAL in parts. So another thread syncs the file again and again during this block."""
        is_large = self._synced_wal_bytes > LARGE_WAL_BYTES
        if is_large and self._descriptor is None:
            self._descriptor = _try_to_open(self._path)
        if not is_large or self._descriptor is None:
            yield
            return
        ended = Event()
        with ThreadPoolExecutor(1, "totora-sqlite-flush") as thread:
            syncing = thread.submit(_sync_until, ended, self._descriptor)
            try:
                yield
            finally:
                ended.set()
        syncing.result()

    def close(self) -> None:
        """Call this after all connections of totora are closed."""
        if self._descriptor is None:
            return
        # The last connection removes the WAL. Any other one may be in this process, and must keep its locks.
        if CLOSE_RELEASES_ALL_LOCKS and self._wal.exists():
            return
        os.close(self._descriptor)
        self._descriptor = None


def _try_to_open(path: Path) -> int | None:
    """No data depends on these syncs, so a shortage of descriptors does not stop the node."""
    try:
        # On Windows, `os.open` would choose the text mode, which removes a last byte 26 from the file.
        return file_calls.open(str(path), os.O_RDWR)
    except OSError:
        return None


def _sync_until(ended: Event, descriptor: int) -> None:
    while True:
        os.fsync(descriptor)
        if ended.wait(SYNC_INTERVAL_S):
            return
