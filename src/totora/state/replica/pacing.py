"""`Pacing`: decides whether saving the state gives way to commands.

Both share the interpreter, so a save at full speed delays every write. A paced one rests after each group of pieces.
"""

from collections.abc import Callable
from typing import Final

from ...ports import Clock
from ...raft.core.state import State
from ..apply.progress import Progress

REST_FACTOR: Final = 2
REST_NS_MAX: Final = 100_000_000
"""The longest pause that a snapshot or checkpoint makes to let commands run.

Below this limit, it pauses `REST_FACTOR` times as long as its last group of chunks has taken.
"""

IDLE_NS: Final = 100_000_000
"""After this time without a command, a node counts as idle, and saves its state at full speed."""

ASKED_NS: Final = 2_000_000_000
"""How long the state is saved without pauses after a member has asked for the outcome of a comparison.

A member that still waits asks again within this time.
"""

HURRIED_SHARE: Final = 1 / 3
"""The point from which a running save of the state no longer pauses for commands.

That is when only this share is left of the bytes or the time that remained until the next snapshot at its start.

If the save were still running when that snapshot is due, the snapshot would cancel it or be left out.
"""

DISPLACED_MAX: Final = 2
"""How many paced checkpoints or comparisons in a row may be cancelled by a snapshot.

After that, saves run at full speed until one has finished. Otherwise none might ever finish under load.
"""


class Pacing:
    """Decides for all saves of one node whether they rest, so that commands get the interpreter.

    urgencies: each tells whether a save must now run at full speed. The parts that await one add theirs.
    displaced_count: see `DISPLACED_MAX`.
    """

    def __init__(self, clock: Clock, progress: Progress, raft: State) -> None:
        self._clock, self._progress, self._raft = clock, progress, raft
        self._first_distances = 0, 0
        self.urgencies: Final[list[Callable[[], bool]]] = []
        self.displaced_count = self._index = self._busy_until_ns = self._asked_until_ns = 0

    def begin(self) -> None:
        """Start pacing a new save.

        Earlier commands do not slow it down, because later ones may be waiting for its end.
        """
        self._index, self._busy_until_ns = self._progress.applied_index, 0
        self._first_distances = self._raft.distances_to_marks()

    def note_comparison(self) -> None:
        """Save at full speed for a while, because this member or another one awaits a comparison."""
        self._asked_until_ns = self._clock.now_ns() + ASKED_NS

    def gives_way(self) -> bool:
        """Return whether the running save of the state should pause before its next chunks, to let commands run."""
        progress, now_ns = self._progress, self._clock.now_ns()
        if (index := max(progress.command_index, progress.changed_index)) > self._index:
            self._index, self._busy_until_ns = index, now_ns + IDLE_NS
        if now_ns >= self._busy_until_ns or now_ns < self._asked_until_ns:
            return False
        distances = zip(self._raft.distances_to_marks(), self._first_distances, strict=True)
        if any(left <= HURRIED_SHARE * first for left, first in distances):
            return False
        return self.displaced_count < DISPLACED_MAX and not any(is_urgent() for is_urgent in self.urgencies)
