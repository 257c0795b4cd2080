"""Notices that another program has changed, replaced or removed the open database, and sets such a file aside.

Commits of other programs change `data_version`. Writes that bypass SQLite show only in `stat`. The node's own copies and
trials look the same, so each is excused, but for no longer than it writes.

A finding leaves a mark beside the file. That outlasts a crash, and the next opening moves the file away.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

from ...errors import LocalFailure
from ...raft.system.disk import sync_directory
from ...raft.system.files import file_calls, remove_if_present
from ...raft.system.platforms import IS_POSIX
from ...state.stored.failures import FileChanged
from ..schema.own_tables import OWN
from .failures import code_of, failure_of
from .files import KEPT_WAL_BYTES, PAGE_BYTES
from .flushing import Flushing

_KEPT: Final = "former"
"""The directory with the last file that was set aside. Earlier ones are not kept, because a cause may recur every minute."""
_MARK: Final = "set-aside"
"""An empty file, because the disk may be full."""
_BEGIN: Final = f"{OWN}BEGIN IMMEDIATE"
_DATA_VERSION: Final = f"{OWN}PRAGMA data_version"
_START_BYTES: Final = 2 * PAGE_BYTES
"""The header of the file and its first table, which has the index of the last command."""


def mark_as_wrong(path: Path) -> None:
    """No later opening uses this database. Raises OSError."""
    with suppress(FileNotFoundError):  # It was removed with its directory.
        path.with_name(_MARK).touch()
        sync_directory(str(path.parent))


def is_marked_as_wrong(path: Path) -> bool:
    return path.with_name(_MARK).exists()


def set_aside_if_wrong(path: Path) -> None:
    """No connection may be open. After a crash, the next call continues. Raises OSError."""
    if not is_marked_as_wrong(path):
        return
    if path.exists():
        kept = path.with_name(_KEPT)
        if (kept / path.name).exists():  # Otherwise it may have the WAL of this file already.
            shutil.rmtree(kept)
        kept.mkdir(exist_ok=True)
        for name in (f"{path.name}-wal", path.name):
            with suppress(FileNotFoundError):
                file_calls.replace(path.with_name(name), kept / name)
        sync_directory(str(kept))
    for suffix in ("-wal", "-shm", "-journal"):
        remove_if_present(path.with_name(path.name + suffix))
    sync_directory(str(path.parent))
    remove_if_present(path.with_name(_MARK))
    sync_directory(str(path.parent))


class _Written(NamedTuple):
    """The time and the first bytes of the file after the node's last write."""

    time_ns: int
    start: bytes | None


def _is_later(found_ns: int, known_ns: int) -> bool:
    """Whether it is later by more than rounding explains: to seconds, milliseconds, or else microseconds or a float."""
    unit_ns = next((each for each in (10**9, 10**6) if found_ns % each == 0), 10**3)
    return found_ns >= known_ns + unit_ns


class Changes:
    """Watches an open database. Its checks raise FileChanged, always the same one, and LocalFailure."""

    def __init__(self, path: Path, flushing: Flushing) -> None:
        self._path: Final = path
        self._flushing: Final = flushing
        self._name: Final = str(path)
        self._wal_name: Final = f"{path}-wal"
        self._shm_name: Final = f"{path}-shm"
        """Without this file, other programs would share neither locks nor `data_version` with the node."""
        self.inodes: Final = tuple(os.stat(name).st_ino for name in (path, self._wal_name, self._shm_name))
        """Of the file, its WAL and the index of that."""
        self.wal_bytes = 0
        """At the last check."""
        self.held_bytes = 0
        """The part of the WAL that a reader has kept the last copy from writing to the file. The `Copier` sets it."""
        self._written = self._look()
        """None: the node may be writing the file."""
        self._wal_bytes_min = 0
        self._writer: sqlite3.Connection | None = None
        self._data_version = 0
        """That of `_writer`. It changes with each commit of another connection."""
        self._found: FileChanged | None = None

    @property
    def has_changed(self) -> bool:
        return self._found is not None

    def check_files(self) -> None:
        """SQLite would continue with files that were deleted or overwritten."""
        if self._found is not None:
            raise self._found
        written = self._written  # It is read before and after, because another thread may make a copy.
        try:
            file, wal, shm = os.stat(self._name), os.stat(self._wal_name), os.stat(self._shm_name)
        except FileNotFoundError:
            self._report("removed")
        except OSError as error:
            raise failure_of(self._path, error) from error
        if (file.st_ino, wal.st_ino, shm.st_ino) != self.inodes:
            is_wal_stale = file.st_ino != self.inodes[0] and wal.st_ino == self.inodes[1]
            self._report("replaced", is_wal_stale=is_wal_stale)
        has_other_time = written is not None and written.time_ns != file.st_mtime_ns
        if has_other_time and self._is_changed(written) and written is self._written:
            self._report("written to")
        if wal.st_size < self._wal_bytes_min:
            self._report("shortened")
        self.wal_bytes = wal.st_size
        self._wal_bytes_min = min(wal.st_size, KEPT_WAL_BYTES)

    def begin_transaction(self, writer: sqlite3.Connection, other: sqlite3.Connection | None = None) -> None:
        """Take the lock for writing, and make all checks. other: it takes the lock in place of the writer."""
        self.check_files()
        try:
            (other or writer).execute(_BEGIN)
        except sqlite3.Error as error:
            if code_of(error) == sqlite3.SQLITE_BUSY:  # If the node stopped, it would miss that commit.
                self._report("locked")
            raise failure_of(self._path, error) from error
        self.check_commits(writer)

    @contextmanager
    def trial(self, writer: sqlite3.Connection, other: sqlite3.Connection) -> Generator[None]:
        """Begin a transaction of another connection of the node. The caller undoes it after this block."""
        self.begin_transaction(writer, other)
        try:
            yield
        finally:
            self.accept_commits(writer)

    def check_commits(self, writer: sqlite3.Connection) -> None:
        """writer: the connection that makes all commits of the node."""
        try:
            ((version,),) = writer.execute(_DATA_VERSION)
        except sqlite3.Error as error:
            raise failure_of(self._path, error) from error
        if writer is self._writer and version != self._data_version:
            self._report("written to")
        self._writer, self._data_version = writer, version

    def accept_commits(self, writer: sqlite3.Connection) -> None:
        """The writer has failed, or another connection of the node may have reset the WAL. Both look like a commit."""
        self._writer = None
        with suppress(LocalFailure):
            self.check_commits(writer)

    def expect_shorter_wal(self) -> None:
        self._wal_bytes_min = 0

    @contextmanager
    def copy(self) -> Generator[None]:
        """The node writes the file only in such a block, in any thread. The next check still finds an earlier change."""
        if self._is_changed(self._written):
            yield
            return
        self._written = None
        try:
            yield
        finally:
            self._written = self._look()

    def _is_changed(self, written: _Written | None) -> bool:
        """A reader such as `cpio -a` puts back the time that it has seen, which may be rounded, or outdated by then.

        `cp -p` of an earlier copy sets such a time too, but changes the first bytes.
        """
        if written is None or (found := self._look()) is None:
            return False
        return _is_later(found.time_ns, written.time_ns) or written.start not in (None, found.start)

    def _look(self) -> _Written | None:
        with suppress(OSError):  # The next check reports it.
            if IS_POSIX:  # Windows updates the time of an open file at any later moment.
                return _Written(os.stat(self._name).st_mtime_ns, self._flushing.read_start(_START_BYTES))
        return None

    def _report(self, action: str, *, is_wal_stale: bool = False) -> NoReturn:
        """is_wal_stale: it belongs to the former file, and would ruin the present one."""
        try:
            mark_as_wrong(self._path)
            if is_wal_stale:
                remove_if_present(Path(self._wal_name))
        except OSError as error:
            raise failure_of(self._path, error) from error
        self._found = FileChanged(f"another program has {action} {self._path} or its WAL")
        raise self._found
