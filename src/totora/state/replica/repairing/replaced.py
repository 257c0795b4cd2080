"""`ReplacedStates`: the files with the states that repairs have replaced.

A state that was contradicted, or that an operator has replaced, is *kept*. It may be the only holder of an acknowledged value, so
only an operator removes it. If such files take too much room, the node refuses further repairs of that kind instead.

The other copies are *routine*: ordinary deploys cause them, and must need no operator. So each displaces the oldest one.
"""

from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from itertools import count
from typing import Final

from ....raft.storage.checkpoints import KEPT, REPLACED, CheckpointFiles
from ....raft.storage.segment import named
from ....raft.storage.snapshots import snapshot_name
from ....raft.system.worker import ignore
from ....types import LogIndex
from ..context import Context

ROUTINE_MAX: Final = 3

FILES_MIN: Final = 3
FILES_MAX: Final = 1_000
DISK_SHARE: Final = 0.25
"""The limits for the kept files of replaced states.

From `FILES_MIN` files on, another one is saved only while they take less than this share of the space that would be
free without them. `FILES_MAX` limits the size of the status, which lists them.
"""

REVIEW_NS: Final = 10_000_000_000
"""How often a node checks whether an operator has removed files of replaced states, which its status lists."""


class ReplacedStates:
    """Manages the files in which repairs have saved the former states of one node.

    names: the names of the files in the data directory at the start.
    refusal: why the last repair was not allowed to keep another file. None if it was, or if there is room again.
    """

    def __init__(self, context: Context, checkpoints: CheckpointFiles, names: Iterable[str]) -> None:
        self._context, self._checkpoints, self._disk = context, checkpoints, checkpoints.disk
        self._names = sorted((name for name in names if name.endswith(f".{REPLACED}")), key=_age)
        self.refusal: str | None = None
        self._review_ns = context.clock.now_ns() + REVIEW_NS

    @property
    def paths(self) -> tuple[str, ...]:
        """The paths of all files with replaced states, the oldest first."""
        return tuple(f"{self._disk.path}/{name}" for name in self._names)

    def files_for(self, index: LogIndex, *, is_routine: bool) -> CheckpointFiles:
        """Return the place in which a repair saves this node's state after the entry `index`, before replacing it."""
        files = CheckpointFiles(self._disk, self._free_suffix(index, REPLACED if is_routine else KEPT))
        files.log_needs_bytes = self._checkpoints.log_needs_bytes
        files.room = self._checkpoints.room
        return files

    def _free_suffix(self, index: LogIndex, end: str) -> str:
        """Return a suffix for an unused file name. An earlier repair may have replaced a state with the same index."""
        suffixes = (end if number == 1 else f"{number}.{end}" for number in count(1))
        return next(each for each in suffixes if snapshot_name(index, each) not in self._names)

    def add(self, name: str) -> str:
        """Register the file of a state that a repair has replaced, and return its path."""
        self._names.append(name)
        return self.paths[-1]

    def keep(self, path: str) -> None:
        """Rename the file of a replaced state so that no later repair removes it, because it was found to differ."""
        name = path.rpartition("/")[2]
        if name not in self._names or _is_kept(name):
            return
        index = int(name.partition(".")[0])
        self._names[self._names.index(name)] = kept = snapshot_name(index, self._free_suffix(index, KEPT))

        def rename() -> None:
            with named(self._disk, name, ends=False):
                self._disk.rename(name, kept)
                self._disk.sync_dir()

        self._context.keeper.submit(rename, ignore)

    def discard(self, name: str) -> None:
        """Delete a saved copy of this node's former state that is no longer needed."""

        def remove() -> None:
            with named(self._disk, name, ends=False):
                if name in self._disk.list():
                    self._disk.remove(name)
                self._disk.sync_dir()

        self._context.keeper.submit(remove, ignore)

    def make_room(self, done: Callable[[str | None], None], *, is_routine: bool) -> None:
        """Make room for the file of another replaced state.

        For a routine repair, such as one in a deploy, this removes the oldest files of such repairs. Only an operator
        removes other files, so for them it checks the limits.

        done: gets None if the copy may be saved, and otherwise the reason why not.
        """

        def reviewed(refusal: str | None) -> None:
            self.refusal = refusal
            done(refusal)

        if is_routine:
            for name in [name for name in self._names if not _is_kept(name)][: 1 - ROUTINE_MAX]:
                self._names.remove(name)
                self.discard(name)
        if is_routine or sum(map(_is_kept, self._names)) < FILES_MIN:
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
            kept = [size for name, size in sizes.items() if _is_kept(name)]
            done(self._judge_room(len(kept), sum(kept), free_bytes))

        self._context.keeper.submit(partial(self._measure, names), partial(self._context.guard, measured))

    def _measure(self, names: Iterable[str]) -> tuple[dict[str, int], int]:
        """Return the sizes of those files that exist, and the free space.

        Call this in the snapshot thread. Raises StorageError if the disk fails.
        """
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
            f"check {self._disk.path}/*.{KEPT} for data that you need, and move or delete these files"
        )


def _is_kept(name: str) -> bool:
    return name.endswith(f".{KEPT}")


def _age(name: str) -> tuple[str, int, str]:
    return name.partition(".")[0], len(name), name
