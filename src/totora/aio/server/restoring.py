"""Chooses the checkpoint or the snapshot from which a node starts, and restores it. This blocks."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from ...core.summary import Snapshot
from ...errors import RaftError
from ...storage.checkpoints import CheckpointFiles, Label, Labelled, state_of
from ...storage.snapshots import SnapshotFiles
from .parts import StateParts

__all__ = ["Origin", "Restore", "Restorer"]

FORMER_PROGRAMS_MAX: Final = 3
"""The last checkpoints of this many earlier programs are kept, so that a node can go back to them."""

INITIAL_BYTES_MAX: Final = 1 << 20
"""A larger initial state is not copied to undo a failed restore."""


class Restore(NamedTuple):
    """A state machine for a start.

    restore: takes the parts of a snapshot, which was verified before.
    program: the fingerprint of its program. capture: begins a snapshot; None: it has no snapshots.
    """

    restore: Callable[[Iterator[bytes]], None]
    program: int
    capture: Callable[[], StateParts] | None


class Origin(NamedTuple):
    """Where the state of a starting node comes from.

    checkpoint: the one that was restored; None: the snapshot was, if there is one.
    label: of that checkpoint, or else of the newest. former_checkpoints: the last ones of other programs.
    failure: why the program executes the log although it has a checkpoint.
    """

    checkpoint: Snapshot | None = None
    label: Label | None = None
    former_checkpoints: tuple[Snapshot, ...] = ()
    failure: str | None = None


class Restorer:
    """Restores one state machine. snapshot: the one that the log continues."""

    def __init__(
        self, machine: Restore, snapshot: Snapshot | None, snapshots: SnapshotFiles, files: CheckpointFiles
    ) -> None:
        self._machine = machine
        self._snapshot, self._snapshots, self._files = snapshot, snapshots, files

    def restore_newest(self, usable: list[Labelled]) -> Origin:
        """usable: the checkpoints, newest first. Raises the errors of the state machine."""
        if not usable:
            return Origin(self._restore(None))
        newest, last_of = usable[0], dict[int, Labelled]()
        for each in usable:
            last_of.setdefault(each.label.program, each)
        own = last_of.pop(self._machine.program, None)
        former = tuple(each.checkpoint for each in last_of.values())[:FORMER_PROGRAMS_MAX]
        if own is newest and self._replaces_snapshot(newest.checkpoint):
            return self._restore_own(newest, former)
        try:
            return Origin(self._restore(newest.checkpoint), newest.label, former)
        except Exception:
            if own is None or own is newest:
                raise
            # After an upgrade that was taken back, the previous program continues from its own last state.
            return Origin(self._restore(own.checkpoint), own.label, former)

    def _replaces_snapshot(self, checkpoint: Snapshot) -> bool:
        index = 0 if self._snapshot is None else self._snapshot.last_included_index
        return self._machine.capture is not None and checkpoint.last_included_index >= index

    def _restore(self, checkpoint: Snapshot | None) -> Snapshot | None:
        """Restore this checkpoint and return it, or the snapshot if that is newer."""
        if checkpoint is not None and self._replaces_snapshot(checkpoint):
            self._machine.restore(state_of(self._files.parts(checkpoint)))
            return checkpoint
        if self._snapshot is not None:
            self._machine.restore(self._snapshots.parts(self._snapshot))
        return None

    def _restore_own(self, own: Labelled, former: tuple[Snapshot, ...]) -> Origin:
        """After an error in the user's code, leave the state to a replay, unless another program has used the log."""
        initial = None if former or self._snapshot is not None else self._pieces()
        try:
            return Origin(self._restore(own.checkpoint), own.label, former)
        except Exception as error:
            failure = "this program cannot restore its own checkpoint"
            is_bug = not isinstance(error, RaftError | OSError | MemoryError)
            if is_bug and not former and self._reset(initial):
                return Origin(failure=f"{failure}, and executes the log instead: {error!r:.200}")
            error.add_note(
                f"{failure}: correct it, or move {self._files.disk.path}/*.checkpoint elsewhere to execute "
                "the log again"
            )
            raise

    def _reset(self, initial: list[bytes] | None) -> bool:
        """Undo a failed restore. False: a part of it may remain."""
        if initial is None:
            self._restore(None)
            return self._snapshot is not None
        with suppress(Exception):  # It may fail in the same way, before it changes anything.
            self._machine.restore(iter(initial))
        return self._pieces() == initial

    def _pieces(self) -> list[bytes] | None:
        """A snapshot of the present state. None: it fails, or is too large."""
        assert self._machine.capture is not None, "only a machine with snapshots reads checkpoints"
        pieces: list[bytes] = []
        try:
            state = self._machine.capture()
            for piece in state.pieces():
                if state.size_bytes > INITIAL_BYTES_MAX:
                    return None
                pieces.append(piece.data)
        except Exception:  # The user's `snapshot()` may raise anything.
            return None
        return None if state.capture.losses else pieces
