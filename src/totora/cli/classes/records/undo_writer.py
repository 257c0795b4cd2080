"""`UndoWriter`: writes the plan of an undo while others use the same records (docs/appendix/design/transactions.md#undo).

The client reads the newest entries before each batch, but the cluster compares only values. So it can overwrite an
equal value that was written during the round trip. The client finds that in the log afterwards, and reports it. If the
user keeps conflicts, a further entry puts the value back. Readers may see the former value in between, and a key of a
`Dict` loses its expiry.
"""

from collections.abc import Callable
from secrets import token_bytes
from typing import Final, Literal, NamedTuple

from ....classes.program.records.sources import DictSource
from ....errors import InvalidRequest, NotUnique, VersionTooNew
from ....types import LogIndex
from ...support.exits import Failed
from ...support.text import escape
from .cluster import Cluster
from .history import History
from .later_changes import LaterChanges
from .line_format import Formats
from .plan import Write
from .touches import Touch, Touches
from .uniqueness import Uniqueness

type Resolution = Literal["keep", "keep-written", "overwrite"]

KEEPING: Final = ("keep", "keep-written")
PROTECTING_FETCHES: Final = (None, "keep")

STOP_WRITERS: Final = "--conflicts overwrite writes only what its plan has shown, so stop the writers first"

ATTEMPTS_MAX: Final = 3
"""The number of failed attempts after which a transaction is halved, because a smaller one meets fewer other writes."""


class LateConflict(NamedTuple):
    """A record that an undo has planned to write, but keeps because of a conflict that came after the plan.

    later: the entries that have written or fetched it since.
    duplicate: why a unique index refuses it.

    A record that has expired has neither of these.
    """

    write: Write
    later: list[Touch]
    duplicate: str | None = None


class UndoWriter:
    """Writes the planned records of an undo, while other clients may write the same records.

    Create it before the plan reads any record, because it looks for conflicts only in the entries that are read after
    that.

    written: the number of records that are known to be written.
    is_writing: the outcome of a further transaction is unknown.
    entries: the entries of its own transactions.
    on_conflict, on_warning: get the conflicts and warnings that the plan could not show.
    """

    def __init__(
        self,
        cluster: Cluster,
        later: LaterChanges,
        touches: Touches,
        unique: Uniqueness,
        formats: Formats,
        resolution: Resolution | None,
        piece_bytes: int,
    ) -> None:
        self._cluster = cluster
        self._later = later
        self._touches = touches
        self._unique = unique
        self._formats = formats
        self._resolution = resolution
        self._piece_bytes = piece_bytes
        self._planned_index: Final = later.index
        self._pending: dict[int, Write] = {}
        """The records of the current transaction, by their numbers."""
        self._overwritten: Final[list[str]] = []
        self.on_conflict: Callable[[LateConflict], None] = lambda _: None
        self.on_warning: Callable[[str], None] = lambda _: None
        self.written = 0
        self.is_writing = False
        self.entries: Final[list[LogIndex]] = []

    async def write(self, groups: list[list[Write]]) -> None:
        """Write groups of records, if possible in one transaction.

        Raises Failed for a new conflict, unless the user has chosen to keep conflicts, or if the log has a gap.

        groups: from `Uniqueness.groups`. The rows of a group exchange unique values, so it is never divided.
        """
        self._pending = {each.number: each for group in groups for each in group}
        attempts = 0
        # After `ATTEMPTS_MAX` failures, the groups are split into two transactions.
        # A single group cannot be split, so it is retried without a limit. That ends, because each failure takes a
        # record out of the group.
        while attempts < ATTEMPTS_MAX or len(groups) == 1:
            attempts += 1
            await self._attempt(is_divisible=len(groups) > 1)
            if not self._pending:
                return
        rest = [[each for each in group if each.number in self._pending] for group in groups]
        rest = [group for group in rest if group]
        await self.write(rest[: len(rest) // 2])
        await self.write(rest[len(rest) // 2 :])

    def require_nothing_overwritten(self) -> None:
        """Raise Failed if the undo has overwritten a concurrent write, and has not put it back.

        That can happen to a write between the undo's last look at the log and its own entry.
        """
        if self._overwritten:
            raise Failed(
                "this undo has overwritten what was written just before it, so correct that: "
                + ", ".join(self._overwritten)
            )

    async def _attempt(self, *, is_divisible: bool) -> None:
        """Try once to write the records in `_pending`. Remove those that are written, or kept because of a conflict."""
        await self._follow()
        for write in list(self._pending.values()):
            if touches := self._touches_of(write, self._planned_index):
                self._keep(LateConflict(write, touches))
        writes = list(self._pending.values())
        if not writes:
            return
        try:
            changed = await self._send(writes, len(writes))
        except NotUnique as error:
            duplicates = await self._unique.refused_now(writes)
            if not duplicates and not is_divisible:
                # A unique index has refused the write, but the search for the duplicate has found none: the value is
                # free again, or is too large for the query.
                # These records cannot be tried separately to find the cause, so report them all.
                duplicates = [(each, f"is refused by {escape(str(error))}") for each in writes]
            for write, why in duplicates:
                self._keep(LateConflict(write, [], why))
            return
        for write in changed:
            self._keep(LateConflict(write, self._touches_of(write, self._planned_index)))
        if not changed:
            await self._keep_equal_writes(writes, self.entries[-1])
            self._pending.clear()

    def _keep(self, conflict: LateConflict) -> None:
        """Leave a record with a new conflict as it is, and report it.

        Raises Failed unless the user has chosen to keep conflicts.
        """
        if self._resolution not in KEEPING:
            what = conflict.duplicate or "has changed since the plan"
            if conflict.later:
                what = f"was {conflict.later[0].verb} since the plan, by {_by(conflict.later[0])}"
            remedy = STOP_WRITERS if self._resolution else "stop the writers, or choose --conflicts keep"
            raise Failed(f"{self._label(conflict.write)} {what}: {remedy}")
        del self._pending[conflict.write.number]
        self.on_conflict(conflict)

    # -- writes within a round trip

    async def _keep_equal_writes(self, writes: list[Write], entry: LogIndex) -> None:
        """Find the concurrent writes that the undo's `entry` has overwritten, and put them back or report them.

        The cluster compares only values, so it does not notice a write that has stored the expected value again.
        """
        missed = [
            LateConflict(write, touches)
            for write in writes
            if (touches := self._touches_of(write, self._planned_index, entry))
        ]
        if self._resolution in KEEPING:
            dependents = self._unique.dependents([each.write for each in missed], writes)
            await self._put_back(missed + [LateConflict(write, [], why) for write, why in dependents], entry)
        for write, touches, _ in missed:
            if write.number in self._pending:
                self._note_overwritten(write, touches[0])
        if self._resolution not in KEEPING:
            self.require_nothing_overwritten()

    async def _put_back(self, conflicts: list[LateConflict], entry: LogIndex) -> None:
        """Restore the concurrent writes that the undo's `entry` overwrote, unless their records were used again."""
        possible = (each for each in conflicts if self._can_put_back(each.write))
        reversals = {self._reversal_of(each.write, entry): each for each in possible}
        while writes := [each for each in reversals if not self._touches_of(each, entry)]:
            try:
                changed = await self._send(writes, -len(writes))
            except NotUnique:
                # Another row has meanwhile taken a unique value that one of these records would need.
                return
            for write in changed:
                del reversals[write]
            if not changed:
                break
        for write in writes:
            self._keep(reversals[write])
            if touches := self._touches_of(write, entry, self.entries[-1]):
                self._note_overwritten(write, touches[0])
            if isinstance(write.source, DictSource) and not write.is_deleted:
                self.on_warning(
                    f"{self._label(write)} was put back without an expiry: set one if it needs it"
                )

    def _can_put_back(self, write: Write) -> bool:
        """Whether a write of the undo can be reversed without a loss.

        A deleted row would come back without the fields that this release lacks.
        """
        return not (write.is_deleted and self._cluster.lacked.get(write.source.name))

    def _reversal_of(self, write: Write, entry: LogIndex) -> Write:
        key, value, _ = write.record
        return write._replace(
            record=(key, write.expected or b"", 0),
            expected=None if write.is_deleted else write.source.expectation(value, self._cluster.version),
            is_new=write.is_deleted,
            is_deleted=write.is_new,
            before_entry=entry,
        )

    def _note_overwritten(self, write: Write, touch: Touch) -> None:
        text = f"{self._label(write)} by {_by(touch)}"
        self._overwritten.append(text)
        # Warn at once, because the undo continues, and may be interrupted before its final error.
        self.on_warning(f"this undo has overwritten what was {touch.verb} just before it: {text}")

    # -- the cluster and its log

    async def _send(self, writes: list[Write], count: int) -> list[Write]:
        """Write all records in one transaction, or write none and return those that lack their expected values.

        count: what a success adds to `written`.
        """
        id = token_bytes(16)
        self.is_writing = True
        try:
            changed = await self._cluster.undo(id, writes, self._piece_bytes)
        except InvalidRequest, VersionTooNew:
            self.is_writing = False
            raise
        self.is_writing = False
        if not changed:
            self.written += count
        await self._follow()
        if not changed:
            self.entries.append(self._later.undos[id])
        elif id in self._later.undos:
            # Mark this attempt's entry as failed, which the log does not show.
            # Otherwise the next attempt would take it for a conflicting write.
            self._touches.settle(self._later.undos[id], has_succeeded=False)
        return [writes[position] for position in changed]

    async def _follow(self) -> None:
        await self._later.follow(History(self._cluster.log))
        if self._later.gap is not None:
            raise Failed(self._later.gap)

    def _touches_of(self, write: Write, after: LogIndex, before: LogIndex | None = None) -> list[Touch]:
        # A command that has only read a row may count as a conflict, but not if the undo adds that row.
        # The row is missing until then, so no command can have read it.
        with_fetches = self._resolution in PROTECTING_FETCHES and not write.is_new
        touches = self._touches.after(write.source, write.record[0], after, with_fetches=with_fetches)
        return [each for each in touches if before is None or each.entry < before]

    def _label(self, write: Write) -> str:
        return self._formats[write.source].label(write.record[0])


def _by(touch: Touch) -> str:
    return f"{escape(touch.command)} in entry {touch.entry:,}"
