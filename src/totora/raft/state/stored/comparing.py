"""`StoredComparer`: compares a stored machine with the checksum entries, and notes in its `History` what they show."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from ....types import LogIndex
from ...core.messages import StateView
from ...core.rules import Rule
from ...machine.checksums import DERIVED, hides_fields
from ..apply.checksum_entries import ChecksumEntry, differing_names
from ..replica.checkpoints import Checkpoints
from ..replica.comparing import Comparer, Finding
from ..replica.context import Context
from .data import StoredData
from .history import History

PAUSE_FACTOR: Final = 50
"""Regular comparisons are this many times their duration apart. That is 2 % of the time, which leaves room for slower members."""


class StoredComparer(Comparer):
    """derived_difference: the derived values that differed from the leader's at the last comparison. Empty: none did."""

    def __init__(
        self,
        context: Context,
        checkpoints: Checkpoints,
        found: Callable[[Finding], None],
        data: StoredData,
        history: History,
    ) -> None:
        super().__init__(context, checkpoints, found, lambda: False, is_changed=history.is_changed)
        self._history = history
        self._hides_fields = hides_fields(self._local.signature.result_of(None))
        self.can_compare: Final = data.is_comparable and self._local.takes_snapshots
        self.can_compare_beside_commands: Final = self.can_compare and not data.reads_lazily("content")
        self.derived_difference = ""
        # The interval depends on the size, and a start reads no data.
        if (saved := context.raft.snapshot) is not None:
            self._local.state.size_bytes = max(self._local.state.size_bytes, saved.size_bytes)

    @property
    def is_replayed(self) -> bool:
        return self._history.doubted_index > 0

    @property
    def _waits_at_points(self) -> bool:
        return False  # The state may be large, and its results are checked.

    @property
    def compares_regularly(self) -> bool:
        raft = self._context.raft
        has_rules = raft.log.summary.rules >= Rule.STORED_COMPARISONS
        return has_rules and self.can_compare_beside_commands and bool(raft.link_peers)

    @property
    def is_interval_known(self) -> bool:
        return not self._is_computing

    @property
    def interval_ns(self) -> int:
        return max(super().interval_ns, PAUSE_FACTOR * self.duration_ns)

    def _agreeing(self, index: LogIndex, entry: ChecksumEntry) -> StateView:
        return StateView(index, 0, self.is_replayed)

    # -- results

    def _compare_results(self, index: LogIndex, entry: ChecksumEntry) -> None:
        history, digests = self._history, self._progress.digests
        last_index = entry.first_index + len(entry.digests) - 1
        # Results are logged in their order, so those of earlier commands will never come.
        compared_index = max(entry.first_index, digests.first_index) if digests else last_index + 1
        history.mark_unknown(history.take_unchecked(min(compared_index - 1, last_index)))
        replayed_index = history.take_unchecked(last_index)
        wrong, mine = digests.compare(entry)
        if replayed_index and self.is_foreign(entry):
            self._replayed_foreign(replayed_index)
        if differing_names(self._local.signature.result_types, entry.result_types):
            # A new field explains no other number, text or error. The new type may, so this is no contradiction.
            if 0 < wrong <= self._progress.replayed_index and not self._may_have_fields(wrong):
                history.mark_unknown(replayed_index)
            return
        if wrong and self.is_foreign(entry):
            history.mark_unknown(replayed_index)
            if self._hides_fields and self._may_have_fields(wrong):
                return
        if 0 < wrong <= self._progress.replayed_index and not entry.is_replayed:
            history.mark_unconfirmed(replayed_index or wrong)
        self._judge_results(index, entry, wrong, mine)

    def _replayed_foreign(self, index: LogIndex) -> None:
        """Equal results of two programs do not show that their data is equal."""
        self.is_changed = True
        if self._history.is_empty:
            self._history.mark_unknown(index)
        if self._local.takes_snapshots:  # Otherwise neither a comparison nor a repair could return its vote.
            self._history.mark_unconfirmed(index)

    def _may_have_fields(self, index: LogIndex) -> bool:
        """Whether this result may be structured, so that a new field could explain its difference."""
        kept = self._local.state.kept.find(index, 1, None)
        if kept is None:
            return True
        if not isinstance(result := kept[0], msgspec.Raw):  # It is an error.
            return False
        try:
            msgspec.msgpack.decode(result, type=float | str | bool | None)
        except msgspec.ValidationError:
            return True
        return False

    # -- states

    def can_confirm(self, point_index: LogIndex) -> bool:
        """Whether the checksums at this point cover all replayed or copied data. Without `content` they cover none."""
        progress = self._progress
        return self.can_compare and point_index > max(progress.replayed_index, progress.restored_index)

    def _reach_point(self, index: LogIndex) -> None:
        if self._history.unchecked_index or self._history.unknown_index:
            # Calls wait, and a read of the whole state would delay them. The state may be replaced anyway.
            self.point_index, self.checksums, self._recorded = index, {}, None
        else:
            super()._reach_point(index)

    def _compare_states(self) -> None:
        if self._recorded is not None and self.checksums:
            _, entry = self._recorded
            names = differing_names(self.checksums, entry.checksums)
            derived = [name.removeprefix(DERIVED) for name in names if name.startswith(DERIVED)]
            self.derived_difference = next(iter(derived), "")
            if len(derived) == len(names) and not entry.is_replayed and self.can_confirm(entry.point_index):
                self._history.unconfirmed_index = 0
        super()._compare_states()
