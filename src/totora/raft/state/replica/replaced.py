"""`ReplacedStates`: the files with the states that repairs have replaced."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import count
from typing import Final

from ....types import LogIndex
from ...storage.checkpoints import REPLACED, CheckpointFiles
from ...storage.segment import named
from ...storage.snapshots import snapshot_name

COPIES_MAX: Final = 3
"""The number of replaced states that are kept."""


class ReplacedStates:
    """names: of the files in the directory at the start."""

    def __init__(self, checkpoints: CheckpointFiles, names: Iterable[str]) -> None:
        self._checkpoints, self._disk = checkpoints, checkpoints.disk
        self._names = sorted((name for name in names if name.endswith(f".{REPLACED}")), key=_age)

    @property
    def paths(self) -> tuple[str, ...]:
        """The oldest first."""
        return tuple(f"{self._disk.path}/{name}" for name in self._names)

    def files_for(self, index: LogIndex) -> CheckpointFiles:
        """Where to save the state after this entry. An earlier repair may have replaced another one with the same index."""
        suffixes = (REPLACED if number == 1 else f"{number}.{REPLACED}" for number in count(1))
        files = CheckpointFiles(
            self._disk, next(each for each in suffixes if snapshot_name(index, each) not in self._names)
        )
        files.log_needs_bytes = self._checkpoints.log_needs_bytes
        return files

    def keep(self, name: str) -> list[str]:
        """The state in this file was replaced. Returns the older files that are to be removed."""
        names = [*self._names, name]
        self._names = names[-COPIES_MAX:]
        return names[:-COPIES_MAX]

    def remove(self, names: Iterable[str]) -> None:
        """Call this on the keeper. Raises StorageError."""
        with named(self._disk, "", ends=False):
            for name in sorted(set(names).intersection(self._disk.list())):
                self._disk.remove(name)
            self._disk.sync_dir()


def _age(name: str) -> tuple[str, int, str]:
    return name.partition(".")[0], len(name), name
