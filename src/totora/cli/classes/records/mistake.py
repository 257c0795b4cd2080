"""`Mistake`: the entries that the user wants to undo."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from ....offline.points import Wanted, is_after
from ....raft.core.batch import Batch
from ....types import LogIndex
from ...inspection.names import is_selected


@dataclass
class Mistake:
    """The entries that the user wants to undo: the calls and migrations in some ranges of the log.

    ranges: the first and the last entry of each range. The last is None if the range has no end of its own.
    until: the index or the time at which all ranges end.
    objects, commands: only calls with these names count. If they are empty, all do.
    """

    ranges: Sequence[tuple[LogIndex, LogIndex | None]]
    until: Wanted | None = None
    objects: Collection[str] = ()
    commands: Collection[str] = ()
    _used: set[tuple[LogIndex, LogIndex | None]] = field(default_factory=set, init=False)
    _used_objects: set[str] = field(default_factory=set, init=False)
    _used_commands: set[str] = field(default_factory=set, init=False)

    @property
    def first(self) -> LogIndex:
        return min(first for first, _ in self.ranges)

    def end_at(self, index: LogIndex) -> None:
        """Exclude all entries after this index, whatever their times or commands are."""
        self.until = min(index, self.until) if isinstance(self.until, int) else index

    def pass_batch(self, batch: Batch) -> None:
        """End the ranges before this batch if it lies after `until`. Call this for each batch before `includes`.

        So a time stands for the last entry before the first one with a later time.
        """
        if self.until is not None and is_after(batch, self.until):
            self.end_at(batch.first_index - 1)

    def includes(self, index: LogIndex, owner: str, command: str) -> bool:
        if isinstance(self.until, int) and index > self.until:
            return False
        if not is_selected(owner, self.objects) or (self.commands and command not in self.commands):
            return False
        found = [(first, last) for first, last in self.ranges if first <= index <= (last or index)]
        self._used.update(found)
        if found:
            self._used_objects.add(owner)
            self._used_commands.add(command)
        return bool(found)

    def unused_names(self) -> list[str]:
        """Return the objects and commands of which `includes` has found no call, as with a typo."""
        objects = [
            name for name in self.objects if not any(is_selected(each, [name]) for each in self._used_objects)
        ]
        return objects + [name for name in self.commands if name not in self._used_commands]

    def unused_ranges(self) -> list[tuple[LogIndex, LogIndex | None]]:
        """Return the ranges in which `includes` has found no entry, as with a mistyped index."""
        return [each for each in self.ranges if each not in self._used]
