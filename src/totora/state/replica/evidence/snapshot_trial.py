"""`SnapshotTrial`: finds out whether a replayed state differs from the leader's, or only its snapshot's bytes do.

A release may change the format of a custom snapshot, so only bytes of one program can be compared. The node takes the state of a
member in any case, and saves both states with its own program:

    a member offers its state -> the checksum of the replay, at that entry or later -> the repair
    -> the checksum of the copy, at the same entry

If no member offers its state, there is no trial, and other bytes count as another state.
"""

from collections.abc import Callable
from functools import partial

from ....types import LogIndex
from ...machine.checksums import STRICT
from ..context import Context
from ..saver import SaveJob


def _comparable(job: SaveJob) -> dict[str, int]:
    """Return the checksums of a state without the strict ones of classes, in which correct replicas may differ."""
    return {name: each for name, each in job.checksums.items() if not name.startswith(STRICT)}


class SnapshotTrial:
    """Compares the state that this node got by replaying its log with the member's state that replaces it in a repair.

    This program takes a snapshot of each, so that a changed snapshot format does not count as a difference.
    """

    def __init__(self, context: Context) -> None:
        self._context, self._applier, self._saver = context, context.applier, context.saver
        self._index: LogIndex = 0
        self._replay: dict[str, int] = {}
        """The checksums of the state after replaying the log up to `_index`, or none if computing them failed."""
        self._is_reading = False

    def prepare(self, index: LogIndex) -> bool:
        """Compute the checksums of this node's own state, before a repair replaces it with a member's state at `index`.

        Returns whether that is done. Otherwise call it again later.
        """
        if index > self._index and not self._is_reading:
            self._is_reading = True
            self._applier.at(index, self._read_replay)
        return index <= self._index and not self._is_reading

    def _read_replay(self) -> None:
        index = self._context.progress.applied_index

        def read(job: SaveJob) -> None:
            self._is_reading = False
            if not job.is_cancelled:
                self._index, self._replay = index, _comparable(job)

        # Try again later if the state is being saved, because a new job would cancel that.
        # It may be the copy that the node needs to get its own state back if the repair fails.
        if self._saver.is_busy:
            self._is_reading = False
        else:
            self._saver.start(SaveJob(None, read))

    def conclude(self, done: Callable[[bool], None]) -> None:
        """Compare the state that a repair has copied from a member with this node's former one.

        Call this directly after the repair.

        done: gets whether the states differ. It gets False too if even two snapshots of one state have other bytes.
        """

        def end(differs: bool) -> None:
            self._applier.resume()
            done(differs)

        def read(then: Callable[[SaveJob], None]) -> None:
            self._saver.start(SaveJob(None, partial(self._context.guard, then)))

        def compare(first: SaveJob) -> None:
            if not first.checksums or _comparable(first) == self._replay:
                end(not first.checksums)
            else:
                # Read the state a second time. If these two snapshots differ too, they contain something like the time
                # or a random number, so different bytes do not prove different states.
                read(lambda second: end(not second.checksums or second.checksums == first.checksums))

        def reached() -> None:
            if self._replay and self._context.progress.applied_index == self._index:
                self._applier.pause()
                read(compare)
            else:  # No comparison is possible, so the different snapshot bytes count as a different state.
                done(True)

        self._applier.at(self._index, reached)
