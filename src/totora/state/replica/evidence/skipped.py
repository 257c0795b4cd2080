"""`SkippedCheckpoint`: compares a replay with the newest checkpoint, which this program cannot restore.

A node that has gone back to an earlier program starts from the last checkpoint of that program, and executes the
commands of the later one again. The later checkpoint still records what was acknowledged.
"""

from collections.abc import Callable
from functools import partial
from itertools import chain
from typing import Final

from ....raft.core.summary import Snapshot
from ....raft.storage.checkpoints import CheckpointFiles, state_of
from ....types import LogIndex
from ...apply.parts import WHOLE_SNAPSHOT
from ...machine.checksums import Checksums, differing, shown
from ..context import Context
from ..saver import SaveJob
from .comparing import NAMES_MAX

_OTHER_FORMAT: Final = (
    ". If the other release only saves another format, start it again, or accept the difference"
)
"""The advice for a custom machine. Only the bytes of its snapshots can be compared, so the states may be equal."""


class SkippedCheckpoint:
    """Checks that re-executing the log gives the state in a checkpoint that this program could not restore.

    Create it when the node starts, before any entry is executed.

    done: called once, with the index of the checkpoint and a description of the difference, or None if they agree.
    """

    def __init__(
        self,
        context: Context,
        files: CheckpointFiles,
        checkpoint: Snapshot,
        done: Callable[[LogIndex, str | None], None],
    ) -> None:
        self._context, self._applier = context, context.applier
        self._local, self._progress = context.local, context.progress
        self._files, self._checkpoint = files, checkpoint
        self._index = checkpoint.last_included_index
        self._done = done
        self._applier.at(self._index, self._reached)

    @property
    def _is_needed(self) -> bool:
        """Whether the node has re-executed the log exactly up to the checkpoint, so that the two can be compared.

        It is not if no command was executed again, or if the state of a member has replaced the replay.
        """
        return self._progress.applied_index == self._index and self._progress.replayed_index > 0

    def _reached(self) -> None:
        if self._is_needed:
            self._applier.pause()
            self._context.keeper.submit(self._read, partial(self._context.guard, self._compute))
        else:
            self._done(self._index, None)

    def _read(self) -> dict[str, int]:
        return self._local.state.recorded_checksums(state_of(self._files.parts(self._checkpoint)))

    def _compute(self, recorded: dict[str, int] | None, error: BaseException | None) -> None:
        if recorded is None:
            self._end(f"the last checkpoint cannot be read: {error}")
        elif self._context.saver.is_busy or not self._is_needed:
            # Try again later instead of cancelling a save that is in progress.
            # That save may be the copy of the state that the node needs to undo a failed repair.
            self._try_again(recorded)
        else:
            self._context.saver.start(SaveJob(None, partial(self._context.guard, self._compare, recorded)))

    def _try_again(self, recorded: dict[str, int]) -> None:
        context = self._context
        if self._is_needed:
            when_ns = context.clock.now_ns() + context.settings.heartbeat_ns
            context.clock.call_at(when_ns, partial(context.guard, self._compute, recorded, None))
        else:
            self._end(None)

    def _compare(self, recorded: dict[str, int], job: SaveJob) -> None:
        if job.is_cancelled:
            self._try_again(recorded)
        elif job.failure is not None:
            self._end(f"the state cannot be compared with the last checkpoint: {job.failure}")
        elif names := differing(recorded, job.checksums):
            self._end(
                f"the entries up to {self._index:,} leave other values in {shown(names[0])} "
                "than in the last checkpoint, which this program cannot restore"
                + (_OTHER_FORMAT if WHOLE_SNAPSHOT in names else "")
            )
        else:
            if dropped := _dropped(recorded, job.checksums):
                self._context.log("warning", "fields_dropped", index=self._index, names=", ".join(dropped))
            self._end(None)

    def _end(self, difference: str | None) -> None:
        self._done(self._index, difference if self._is_needed else None)
        self._applier.resume()


def _dropped(recorded: dict[str, int], mine: dict[str, int]) -> list[str]:
    """Return the first attributes and fields that have values in the checkpoint, and that this program lacks."""
    former = mine.former.values() if isinstance(mine, Checksums) else ()
    # Skip the checksums of events, whose names contain the number of events in brackets.
    # A release may change that number, so a missing name does not mean that data is lost.
    names = (name for name in recorded.keys() - set(chain(mine, *former)) if "[" not in name)
    return sorted(map(shown, names))[:NAMES_MAX]
