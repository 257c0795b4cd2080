"""`StoredSaver`: reads the snapshot or the content of a stored machine in its thread, between its transactions."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final, NamedTuple

from ....errors import LocalFailure, SnapshotFailed
from ....ports import Timer
from ..apply.applier import Applier
from ..apply.parts import Piece
from ..apply.progress import ignore
from ..replica.node_context import NodeContext
from ..replica.saver import GROUPS_IN_FLIGHT_MAX, SaveJob, StateSaver
from .local import LocalStored

GROUP_BYTES: Final = 1 << 20
GROUP_NS_MIN: Final = 2_000_000
GROUP_NS_MAX: Final = 20_000_000
"""The thread reads pieces up to this size, or for as long as the group has waited for the event loop and for other jobs.

A command needs several turns of the thread, and each waits for a group. So groups are long only beside much other work.
"""
PAUSING_NS: Final = 1_000_000_000
"""For this long after an applied entry, more are expected, and a pause follows each group."""


class _Group(NamedTuple):
    pieces: list[Piece]
    is_last: bool
    began_ns: int
    ended_ns: int


class StoredSaver(StateSaver):
    """The thread runs jobs in their order. So the first group has the state of the moment at which a job starts."""

    def __init__(self, node: NodeContext, applier: Applier, local: LocalStored) -> None:
        super().__init__(node, applier)
        self._progress, self._data, self._state = applier.progress, local.data, local.stored_state
        self._fail = node.fail
        self._group_bytes = node.settings.threshold(GROUP_BYTES)
        self._reading: SaveJob | None = None
        """The job of which the thread reads a group."""
        self._pause: Timer | None = None
        self._applied_index = 0
        """At the end of the last group."""
        self._pausing_until_ns = 0
        self._due_ns = 0
        """When the next group could begin if nothing else ran."""

    def _turn(self, job: SaveJob) -> None:
        job.is_scheduled = False
        if (
            self._job is not job
            or self._reading is job
            or self._pause is not None
            or job.is_read
            or job.in_flight >= GROUPS_IN_FLIGHT_MAX
        ):
            return
        if job.state is None:
            self._capture(job)
        self._reading = job
        self._state.thread.submit(partial(self._read, job.pieces, self._due_ns), partial(self._has_read, job))

    def _capture(self, job: SaveJob) -> None:
        index = self._applied_index = self._progress.applied_index
        self._pausing_until_ns = 0  # Commands may have to wait for the end of this job.
        self._due_ns = self._clock.awake_ns()
        if job.is_temporary:
            job.state = self._state.capture_content(index)
        else:
            job.state = self._state.capture_snapshot(index, job.results_after)
        job.pieces = job.state.pieces()
        if not self._data.reads_lazily("content" if job.is_temporary else "snapshot"):
            self._resume(job)

    def _read(self, pieces: Iterator[Piece], due_ns: int) -> _Group:
        """Runs in the thread. Raises LocalFailure if the storage has failed."""
        try:
            return self._next_group(pieces, due_ns)
        except (SnapshotFailed, LocalFailure):
            raise
        except Exception as error:
            if self._data.stops_reading(error):
                raise LocalFailure(f"the data of the state machine cannot be read: {error!r:.200}") from error
            raise

    def _next_group(self, pieces: Iterator[Piece], due_ns: int) -> _Group:
        began_ns = self._clock.awake_ns()
        until_ns = began_ns + min(max(began_ns - due_ns, GROUP_NS_MIN), GROUP_NS_MAX)
        group: list[Piece] = []
        size_bytes = 0
        for piece in pieces:
            group.append(piece)
            size_bytes += len(piece.data)
            if size_bytes >= self._group_bytes or self._clock.awake_ns() >= until_ns:
                return _Group(group, is_last=False, began_ns=began_ns, ended_ns=self._clock.awake_ns())
        self._data.end_reading()
        return _Group(group, is_last=True, began_ns=began_ns, ended_ns=self._clock.awake_ns())

    def _has_read(self, job: SaveJob, group: _Group | None, error: BaseException | None) -> None:
        if isinstance(error, LocalFailure):
            self._fail(error)
        if self._job is not job:
            return
        self._reading = None
        self.step_count += 1
        if group is None:
            if job.is_temporary:  # Only the failure of a file is logged elsewhere.
                self._log("error", "machine_failed", method="content", cause=f"{error!r:.200}")
            self._end(job, error)
            return
        self._submit(job, partial(job.write, group.pieces))
        if group.is_last:
            job.is_read = True
            self._resume(job)
            self._worker.submit(job.finish, partial(self._finished, job))
        else:
            self._continue(job, group)

    def _continue(self, job: SaveJob, group: _Group) -> None:
        """Pause for as long as this group has taken, if commands are being applied.

        The thread is idle while a command waits for the event loop or the disk. Without the pause, groups would take all
        of that time, and delay each turn of the command.
        """
        now_ns = self._clock.awake_ns()
        if self._progress.applied_index > self._applied_index:
            self._applied_index, self._pausing_until_ns = self._progress.applied_index, now_ns + PAUSING_NS
        self._due_ns = group.ended_ns
        if now_ns < self._pausing_until_ns:
            self._due_ns += min(group.ended_ns - group.began_ns, GROUP_NS_MAX)
        if self._due_ns > now_ns:
            when_ns = self._clock.now_ns() + self._due_ns - now_ns
            self._pause = self._clock.call_at(when_ns, partial(self._end_pause, job))
        else:
            self._turn(job)

    def _end_pause(self, job: SaveJob) -> None:
        self._pause = None
        self._turn(job)

    def _end(self, job: SaveJob, error: BaseException | None) -> None:
        if self._job is job and self._pause is not None:
            self._pause.cancel()
            self._pause = None
        if self._job is job and not job.is_read:
            self._state.thread.submit(self._data.end_reading, ignore)
        super()._end(job, error)
