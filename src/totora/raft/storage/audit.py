"""What a node has found out about its own state, in the file `AUDIT`. It has the format of `IDENTITY`.

The file exists only after a difference or a copy, or for a stored machine. Earlier releases ignore it. A checkpoint's label has
some of the same facts, but a checkpoint may take minutes or find no space, and a crash may leave it ahead of the log.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Literal, TypeAlias

import msgspec

from ...errors import ConfigurationError
from ...ports import Disk
from ...types import LogIndex, NodeId
from ..core.summary import Snapshot
from .identity import NEED_BYTES, read_checked, write_checked
from .segment import named

AUDIT: Final = "AUDIT"

MismatchCause: TypeAlias = Literal["replay", "restore"]
"""What has given a node another state: executing commands again, or restoring a saved state."""

_RESTORE_SENTENCE: Final = "cannot be restored: check the settings that __post_init__ and prepare() use"
"""How releases up to 0.8.0 end the mismatch of a restore. They store no cause."""


class Download(msgspec.Struct, frozen=True):
    """The checkpoint of another member that a repair brings. kept_index: the own snapshots up to here stay valid."""

    checkpoint: Snapshot
    kept_index: LogIndex

    def rejects(self, snapshots: Iterable[Snapshot]) -> tuple[Snapshot, ...]:
        last_index = self.checkpoint.last_included_index
        return tuple(each for each in snapshots if self.kept_index < each.last_included_index <= last_index)


class Found(msgspec.Struct, frozen=True):
    """A difference that no operator has seen yet.

    program: the fingerprint of the program that is its likely cause; None: the node blames none of its own.
    is_dispute: no majority agreed, so the state of this node may have been right.
    """

    difference: str
    program: int | None = None
    is_dispute: bool = False


class FailedCommands(msgspec.Struct, frozen=True):
    """All commands after `stored_index` and up to `last_index` have failed, and a stored machine has kept no index of them."""

    stored_index: LogIndex
    last_index: LogIndex


class Contradiction(msgspec.Struct, frozen=True):
    """How a replay differs from the checksum entry at `index`."""

    index: LogIndex
    difference: str


class HistoryRecord(msgspec.Struct, frozen=True):
    """Where the data of a stored machine comes from.

    program: the fingerprint of the last program that has used it.
    own_index: that program gives the commands after this entry their original effect. None: no such entry is known.
    replayed_index: the first replayed command that may have had another effect. 0: there is none.
    may_serve: false until that replay is checked.
    contradiction: why it is refused.
    confirmed_index: the replays in the saved states up to this entry were confirmed after they were saved.
    """

    program: int
    own_index: LogIndex | None = None
    replayed_index: LogIndex = 0
    may_serve: bool = True
    contradiction: Contradiction | None = None
    confirmed_index: LogIndex = 0


class Accepted(msgspec.Struct, frozen=True):
    """How a replay from `start_index` on differed when an operator started `program` with `accept_replay=option`.

    results: a checksum of all results that differed, up to the checksum entry at `results_index`.
    state: the view of the last state that differed, at `state_index`.
    """

    option: LogIndex
    program: int
    start_index: LogIndex
    results_index: LogIndex = 0
    results: int = 0
    state_index: LogIndex = 0
    state: int = 0

    @property
    def last_index(self) -> LogIndex:
        return max(self.results_index, self.state_index)


class Audit(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The content of the file.

    program, quarantine, mismatch, is_disputed: see `Label`.
    rejected: snapshots of a state that a repair has replaced. The log needs them until there is a newer one.
    download: of an unfinished repair. If a start finds that checkpoint, it continues from the other member's state.
    mismatch_cause: None: there is no mismatch, or an earlier release has stored it.
    copied_from: see `Provenance`.
    is_unexplained: the state was contradicted, and no change of the program or the build explained that.
    continued_index: the last entry by which the node has kept its own outcomes for records of a leader.
    failed_check: why the file of a `SqliteMachine` has failed its last check.
    snapshot_engine: the SQLite that has applied all entries after the last snapshot. Empty: that is not known.
    """

    program: int = 0
    quarantine: str | None = None
    mismatch: str | None = None
    is_disputed: bool = False
    rejected: tuple[Snapshot, ...] = ()
    download: Download | None = None
    found: tuple[Found, ...] = ()
    failed: FailedCommands | None = None
    history: HistoryRecord | None = None
    copied_from: NodeId | None = None
    is_unexplained: bool = False
    accepted: Accepted | None = None
    mismatch_cause: MismatchCause | None = None
    continued_index: LogIndex = 0
    failed_check: str | None = None
    snapshot_engine: str = ""

    def cause_of(self, mismatch: str) -> MismatchCause:
        """The cause of the mismatch with which a node starts. That may come from a label, which has only the sentence."""
        if self.mismatch_cause is not None and mismatch == self.mismatch:
            return self.mismatch_cause
        return "restore" if mismatch.endswith(_RESTORE_SENTENCE) else "replay"


class AuditFile:
    """The file of one directory. Calls block, and must be made on one worker.

    stored: its content. has_failed: the last write has failed, so the file may have the new content instead.
    names: of all files in the directory at the start.
    """

    def __init__(self, disk: Disk) -> None:
        """Read the file, if there is one. Raises StorageError, ConfigurationError."""
        self._disk = disk
        self.stored, self.has_failed = Audit(), False
        with named(disk, AUDIT):
            self.names: Final = disk.list()
            line = read_checked(disk, AUDIT) if AUDIT in self.names else b"{}"
        if line is None:
            raise ConfigurationError(
                f"{disk.path}/{AUDIT} is damaged, so the state of this node may be wrong: delete that file, start "
                "the node, and run `totora repair` with another member as the source"
            )
        self.stored = msgspec.json.decode(line, type=Audit)

    def update(self, **fields: object) -> None:
        """Change these fields of `Audit`, atomically and durably. Raises StorageError."""
        audit = msgspec.structs.replace(self.stored, **fields)
        self.has_failed = True
        with named(self._disk, AUDIT, need_bytes=NEED_BYTES, ends=False):
            write_checked(self._disk, AUDIT, msgspec.json.encode(audit))
        self.stored, self.has_failed = audit, False
