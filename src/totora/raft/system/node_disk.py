"""`NodeDisk`: the data directory of a running node, which notices when another program deletes its files.

Writes to a deleted file succeed, also with a sync, but a restart does not find them.
"""

import os
import threading
from contextlib import suppress
from typing import Final

from ..storage.identity import IDENTITY
from ..storage.segment import number_of
from ..storage.snapshots import index_of
from .descriptors import open_files_max, opened
from .disk import FlockLock, RealDisk, RealFile
from .files import BINARY
from .forking import keep_from_children

DESCRIPTOR_SHARE_MAX: Final = 1 / 16
"""The share of the process's file descriptors that keep files readable after their deletion."""


def _is_data(name: str) -> bool:
    return number_of(name) is not None or _state_index(name) is not None


def _state_index(name: str) -> int | None:
    """Return the log index in the file name of a snapshot or a checkpoint, or None for another file."""
    return index_of(name) or index_of(name, "checkpoint")


class NodeDisk(RealDisk):
    """Keeps segments, snapshots and checkpoints open while the directory is locked, to read them after their deletion.

    Windows refuses to delete them meanwhile.
    """

    def __init__(self, path: str, hidden: frozenset[str] = frozenset()) -> None:
        super().__init__(path, hidden=hidden)
        self._mutex = threading.Lock()
        self._inodes: dict[str, int] = {}
        self._descriptors: dict[str, int] = {}
        self._missing: str | None = None

    def missing_file(self) -> str | None:
        """Return a file that a restart needs, and that was deleted or replaced, or None.

        Raises OSError if the directory cannot be read.
        """
        with self._mutex:
            self._missing = self._missing or self._find_missing()
            return self._missing

    def _find_missing(self) -> str | None:
        segments = sorted(filter(number_of, self._inodes))
        try:
            present = set(self.list())
            # Only the newest segment counts as missing if it was replaced. An operator may replace older files to
            # repair them.
            present -= {name for name in segments[-1:] if self._inode(name) != self._inodes[name]}
        except FileNotFoundError, NotADirectoryError:
            present = set()
        snapshots = sorted(filter(index_of, self._inodes), reverse=True)
        needed = [*reversed(segments), IDENTITY, *(snapshots if present.isdisjoint(snapshots) else ())]
        return next((name for name in needed if name not in present), None)

    def _inode(self, name: str) -> int:
        return os.stat(os.path.join(self.path, name)).st_ino

    def lock(self, name: str, *, directory: bool = False) -> FlockLock:
        lock = super().lock(name, directory=directory)
        lock.on_release = self._forget_all
        try:
            with self._mutex:
                for each in filter(_is_data, self.list()):
                    self._track(each)
        except BaseException:
            lock.release()
            raise
        return lock

    def open(self, name: str, *, create: bool = False) -> RealFile:
        if name in self._descriptors and not os.path.exists(os.path.join(self.path, name)):
            # Notice a deletion before the regular check does, or the reader would reject the file as damaged.
            self.missing_file()
        with self._mutex:
            kept = None if self._missing is None else self._descriptors.get(name)
            if kept is not None:
                return RealFile(opened(lambda: os.dup(kept)))
        return super().open(name, create=create)

    def rename(self, old: str, new: str, *, replace: bool = True) -> None:
        if number_of(new) is not None and self._inodes and (missing := self.missing_file()) is not None:
            # Begin no new log segment after another program has replaced the active one.
            # That would hide the replacement, because an operator may replace older segments to repair them.
            raise FileNotFoundError(f"{missing} was deleted or replaced")
        self._forget(old, new)
        super().rename(old, new, replace=replace)
        if _is_data(new):
            with self._mutex:
                self._track(new)

    def remove(self, name: str) -> None:
        self._forget(name)
        super().remove(name)
        if (index := _state_index(name)) is not None:
            # Close older files of this kind that an operator has deleted, because only then is their disk space freed.
            kind = name.partition(".")[2]
            with self._mutex:
                older = [each for each in self._inodes if (index_of(each, kind) or index) < index]
            self._forget(*(each for each in older if not os.path.exists(os.path.join(self.path, each))))

    def _track(self, name: str) -> None:
        # Errors are ignored, because the log itself reports unreadable files, and the extra descriptor is optional.
        with suppress(OSError):
            self._inodes[name] = self._inode(name)
            if len(self._descriptors) < open_files_max() * DESCRIPTOR_SHARE_MAX:
                self._descriptors[name] = os.open(os.path.join(self.path, name), os.O_RDONLY | BINARY)
                keep_from_children(self._descriptors[name])

    def _forget(self, *names: str) -> None:
        with self._mutex:
            for name in names:
                self._inodes.pop(name, None)
                if name in self._descriptors:
                    os.close(self._descriptors.pop(name))

    def _forget_all(self) -> None:
        self._forget(*self._inodes)
