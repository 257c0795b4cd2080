"""Notices that another program has changed, replaced or removed the open database, and sets such a file aside.

A finding creates a directory beside the file. That outlasts a crash, and the next opening moves the file into it.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

from ...errors import LocalFailure
from ...raft.state.stored.failures import FileChanged
from ...raft.system.disk import sync_directory
from ...raft.system.files import file_calls, remove_if_present
from ...raft.system.platforms import IS_POSIX
from ..schema.own_tables import OWN
from .failures import failure_of

_KEPT: Final = "former"
"""The directory with the last file that was set aside. Earlier ones are not kept, because a cause may recur every minute."""
_MARK: Final = "former.incomplete"
_DATA_VERSION: Final = f"{OWN}PRAGMA data_version"


def mark_as_wrong(path: Path) -> None:
    """No later opening uses this database. Raises OSError."""
    with suppress(FileNotFoundError):  # It was removed with its directory.
        path.with_name(_MARK).mkdir(exist_ok=True)
        sync_directory(str(path.parent))


def is_marked_as_wrong(path: Path) -> bool:
    return path.with_name(_MARK).exists()


def set_aside_if_wrong(path: Path) -> None:
    """No connection may be open. After a crash, the next call continues. Raises OSError."""
    mark, kept = path.with_name(_MARK), path.with_name(_KEPT)
    if not is_marked_as_wrong(path):
        return
    if path.exists():
        for name in (f"{path.name}-wal", path.name):
            with suppress(FileNotFoundError):
                file_calls.replace(path.with_name(name), mark / name)
    for suffix in ("-wal", "-shm", "-journal"):
        remove_if_present(path.with_name(path.name + suffix))
    sync_directory(str(mark))
    sync_directory(str(path.parent))
    if (mark / path.name).exists():
        shutil.rmtree(kept, ignore_errors=True)
        mark.rename(kept)
    else:
        shutil.rmtree(mark)
    sync_directory(str(path.parent))


class Changes:
    """Watches an open database. Its checks raise FileChanged, always the same one, and LocalFailure."""

    def __init__(self, path: Path) -> None:
        self._path: Final = path
        self._name: Final = str(path)
        self._wal_name: Final = f"{path}-wal"
        self._inodes: Final = os.stat(self._name).st_ino, os.stat(self._wal_name).st_ino
        self._written_ns: int | None = None
        """When this node has last written the file. None: it may be doing so."""
        self._wal_has_pages = False
        self._writer: sqlite3.Connection | None = None
        self._data_version = 0
        """That of `_writer`. It changes with each commit of another connection."""
        self._found: FileChanged | None = None

    def check_files(self) -> None:
        """SQLite would continue with files that were deleted or overwritten."""
        if self._found is not None:
            raise self._found
        written_ns = self._written_ns  # It is read first, because a copy may end in another thread.
        try:
            file, wal = os.stat(self._name), os.stat(self._wal_name)
        except FileNotFoundError:
            self._report("removed")
        except OSError as error:
            raise failure_of(self._path, error) from error
        if (file.st_ino, wal.st_ino) != self._inodes:
            self._report("replaced", is_wal_stale=wal.st_ino == self._inodes[1])
        if written_ns is not None and written_ns != file.st_mtime_ns:
            self._report("written to")
        if self._wal_has_pages and not wal.st_size:
            self._report("emptied")
        self._wal_has_pages = wal.st_size > 0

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

    def begin_copy(self) -> None:
        """The node is about to write the file, and may empty the WAL."""
        self.check_files()
        self._written_ns, self._wal_has_pages = None, False

    def end_copy(self) -> None:
        """Any thread may call this."""
        if IS_POSIX:  # Windows updates the time of an open file at any later moment.
            with suppress(OSError):  # The next check reports it.
                self._written_ns = os.stat(self._name).st_mtime_ns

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
