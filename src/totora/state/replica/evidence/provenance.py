"""`ProvenanceKeeper`: knows whether the state of this node is a copy, and whether a change may explain a difference."""

from typing import Literal

from ....types import LogIndex, NodeId
from ...apply.checksum_entries import ChecksumEntry
from ..context import Context
from .audit_keeper import AuditKeeper
from .comparing import Comparer, Finding


class ProvenanceKeeper:
    """Tracks where the state of this node comes from, and whether a changed program may explain a difference.

    The node reports both in its `Provenance`. It claims a change only with evidence, because the state of a changed
    node may be replaced by that of a single member, where otherwise two must agree.

    is_inherited: whether the node starts with a replay of the log from an earlier start, or from a later program.
    may_be_edited: whether nothing shows that the same program has run before this start.
    copied_index: the entry at which the state was copied from another member. Only later comparisons can confirm it.
    """

    def __init__(
        self,
        context: Context,
        audit: AuditKeeper,
        comparer: Comparer,
        *,
        is_inherited: bool,
        may_be_edited: bool,
    ) -> None:
        self._progress, self._audit, self._comparer = context.progress, audit, comparer
        self._logged_by: Literal["nobody", "this program", "another"] = (
            "another" if is_inherited else "nobody"
        )
        """Which program has logged the results of the commands since the states were last found equal."""
        self._may_be_edited = may_be_edited
        self.copied_index: LogIndex = 0

    def has_explaining_change(self, *, is_replay: bool) -> bool:
        if self._audit.is_unexplained:
            return False
        if self._logged_by == "nobody":
            # The log does not say which program has executed the commands, so assume the one that ran before this
            # start.
            return is_replay and (self._may_be_edited or self._comparer.has_other_program)
        return self._logged_by == "another"

    def comparing(self, entry: ChecksumEntry) -> None:
        """Note which program has logged the results in this entry, before they are compared with those of this node."""
        comparer, digests = self._comparer, self._progress.digests
        if not (digests and entry.digests) or entry.first_index + len(entry.digests) <= digests.first_index:
            return
        is_incomplete = entry.is_replayed or entry.first_index > digests.first_index
        if comparer.is_of_other_program(entry):
            self._logged_by = "another"
        elif self._logged_by == "nobody" and is_incomplete:
            self._logged_by = (
                "another" if self.has_explaining_change(is_replay=comparer.is_replayed) else "nobody"
            )
        elif self._logged_by == "nobody":
            self._logged_by = "this program"

    def agreed(self, finding: Finding) -> None:
        """Note that a comparison of the states has found no difference, while no other difference is known."""
        if finding.is_identical and not finding.entry.is_replayed:
            self._logged_by = "nobody"
        if self._audit.copied_from is None:
            self._note(None, is_unexplained=False)

    def contradicted(self, *, has_explaining_change: bool) -> None:
        """Note that re-executed commands had another outcome than the logged one, and whether an edit explains that.

        Without this record, a later restart or deploy could be mistaken for the cause.
        """
        self._note(self._audit.copied_from, is_unexplained=not has_explaining_change)

    def copied(self, source: NodeId | None, index: LogIndex, *, is_unexplained: bool = False) -> None:
        """Note that the state was replaced by that of `source` at the entry `index`.

        is_unexplained: another member contradicts the new state, and no change explains that.
        """
        self._logged_by, self.copied_index = "nobody", index
        self._note(source, is_unexplained=is_unexplained)

    def confirmed(self) -> None:
        self._note(None, is_unexplained=False)

    def _note(self, copied_from: NodeId | None, *, is_unexplained: bool) -> None:
        """Note where the state comes from. The audit file gets this at the next tick, or with a difference."""
        self._audit.copied_from, self._audit.is_unexplained = copied_from, is_unexplained
