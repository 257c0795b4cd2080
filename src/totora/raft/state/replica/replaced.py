"""`ReplacedStates`: the files with the states that repairs have replaced.

Each may be the only holder of an acknowledged value, because the source of its repair may have been damaged without anybody
knowing. So only an operator removes one. If they take too much room, the node refuses further repairs instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from itertools import count
from typing import Final

from ....types import LogIndex
from ...storage.checkpoints import REPLACED, CheckpointFiles
from ...storage.segment import named
from ...storage.snapshots import snapshot_name
from ..apply.progress import ignore
from .context import Context

FILES_MIN: Final = 3
FILES_MAX: Final = 1_000
DISK_SHARE: Final = 0.25
"""From the first number of files on, another one is saved only while they take less than this share of the space that would
be free without them. The second number limits the size of the status."""

REVIEW_NS: Final = 10_000_000_000
"""The status names a file for up to this time after an operator has removed it."""


class ReplacedStates:
    """names: of the files in the directory at the start.

    refusal: why the last repair was not allowed to save another file. None: it was, or there is room again.
    """

    def __init__(self, context: Context, checkpoints: CheckpointFiles, names: Iterable[str]) -> None:
        self._context, self._checkpoints, self._disk = context, checkpoints, checkpoints.disk
        self._names = sorted((name for name in names if name.endswith(f".{REPLACED}")), key=_age)
        self.refusal: str | None = None
        self._review_ns = context.clock.now_ns() + REVIEW_NS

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

    def keep(self, name: str) -> str:
        """The state in this file was replaced. Returns its path."""
        self._names.append(name)
        return self.paths[-1]

    def discard(self, name: str) -> None:
        """The repair has failed, so the node still has the state in this file."""

        def remove() -> None:
            with named(self._disk, name, ends=False):
                if name in self._disk.list():
                    self._disk.remove(name)
                self._disk.sync_dir()

        self._context.keeper.submit(remove, ignore)

    def check_room(self, done: Callable[[str | None], None]) -> None:
        """done: gets why no further state may be saved; None: one may."""

        def reviewed(refusal: str | None) -> None:
            self.refusal = refusal
            done(refusal)

        if len(self._names) < FILES_MIN:
            reviewed(None)
        else:
            self._review(reviewed)

    def tick(self) -> None:
        """Notice the files that an operator has removed."""

        def reviewed(refusal: str | None) -> None:
            self.refusal = self.refusal and refusal

        if self._names and (now := self._context.clock.now_ns()) >= self._review_ns:
            self._review_ns = now + REVIEW_NS
            self._review(reviewed)

    def _review(self, done: Callable[[str | None], None]) -> None:
        names = tuple(self._names)

        def measured(found: tuple[dict[str, int], int] | None, error: BaseException | None) -> None:
            if found is None:
                done(f"the files of replaced states cannot be read: {error}")
                return
            sizes, free_bytes = found
            self._names = [name for name in self._names if name in sizes or name not in names]
            done(self._judge_room(len(sizes), sum(sizes.values()), free_bytes))

        self._context.keeper.submit(partial(self._measure, names), partial(self._context.guard, measured))

    def _measure(self, names: Iterable[str]) -> tuple[dict[str, int], int]:
        """The sizes of those files that exist, and the free space. Call this on the keeper. Raises StorageError."""
        sizes: dict[str, int] = {}
        with named(self._disk, "", ends=False):
            for name in sorted(set(names).intersection(self._disk.list())):
                with closing(self._disk.open(name)) as file:
                    sizes[name] = file.size()
            return sizes, self._disk.free_bytes()

    def _judge_room(self, files: int, used_bytes: int, free_bytes: int) -> str | None:
        is_small = used_bytes < DISK_SHARE * (used_bytes + free_bytes)
        if files < FILES_MIN or (is_small and files < FILES_MAX):
            return None
        return (
            f"there is no room for another replaced state beside the {files:,} of earlier repairs: "
            f"check {self._disk.path}/*.{REPLACED} for data that you need, and move or delete these files"
        )


def _age(name: str) -> tuple[str, int, str]:
    return name.partition(".")[0], len(name), name
