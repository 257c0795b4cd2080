"""`RangeWriter`: decides when the leader appends its rows in ranges (docs/design/divergence.md#checksums-of-bytes)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ....machines.classes.tables.store import Store
from ....machines.effects.agreement import DueTypes
from ....machines.effects.leader_state import LeaderState
from ....machines.effects.row_ranges import next_ranges, unequal_tables
from ....machines.objects import Objects
from ....machines.store.changes import Name
from ....ports import Timer
from ..replica.confirmation import Confirmation
from ..replica.context import Context
from .appender import Appender, Basis

ASK_NS: Final = 250_000_000
"""While the leader waits for a confirmation, it asks at this interval."""


class RangeWriter:
    """Ranges replace the rows of all members. So a majority must first confirm the leader's state, unless it is the initial one.

    The next ranges wait until the previous ones are applied. So commands continue meanwhile, and the state tells where to go on.

    The agreed types of a new version take the same way, because the members may have other releases by the next command.

    on_confirmed: ranges may have become due, although no entry was applied.
    """

    def __init__(
        self,
        context: Context,
        objects: Objects,
        appender: Appender,
        confirmation: Confirmation,
        on_confirmed: Callable[[], None],
        do_members_agree: Callable[[], bool | None],
    ) -> None:
        self._types = DueTypes(objects.program, do_members_agree)
        self._context, self._raft = context, context.raft
        self._local, self._progress = context.local, context.progress
        self._objects, self._appender = objects, appender
        self._confirmation, self._on_confirmed = confirmation, on_confirmed
        self._tables: dict[Name, Store] = {}
        self._tables_of: tuple[int, int] | None = None
        """The changes of `EqualRows` and the version for which those were listed."""
        self._asked_for: tuple[int, ...] | None = None
        self._timer: Timer | None = None

    def is_due(self) -> bool:
        """Whether this node should append ranges or types now. It begins to ask for a confirmation if that is missing."""
        if self._progress.is_restoring or self._raft.role_name != "leader":
            return False
        return self._are_rows_due() or self._are_types_due()

    def _are_types_due(self) -> bool:
        """The applied state may lack types that are in the log. So it asks again only when its last ranges are applied."""
        log = self._raft.log
        appended = min(self._appender.ranges_index, log.last_index)
        return self._progress.applied_index >= appended and self._types.are_due(log.summary.machine_version)

    def _are_rows_due(self) -> bool:
        progress, equal, log = self._progress, self._objects.database.equal_rows, self._raft.log
        version = log.summary.machine_version
        if self._tables_of != (equal.change_count, version):
            self._tables_of = equal.change_count, version
            self._tables = unequal_tables(self._objects.program, version)
        if not self._tables or progress.applied_index < min(self._appender.ranges_index, log.last_index):
            return False
        return equal.is_untouched or self._is_confirmed()

    def _is_confirmed(self) -> bool:
        """A confirmation holds until the nodes execute something themselves."""
        context, local, progress = self._context, self._local, self._progress
        if local.time.term < self._raft.current_term:  # The entries of earlier leaders are not applied yet.
            return False
        asked_for = (
            self._raft.current_term,
            progress.restore_count,
            self._objects.database.equal_rows.end_count,
        )
        if asked_for != self._asked_for:
            self._asked_for = asked_for
            self._confirmation.restart()
        if not self._confirmation.is_given and self._timer is None:
            self._timer = context.clock.call_at(
                context.clock.now_ns() + ASK_NS, partial(context.guard, self._ask)
            )
        return self._confirmation.is_given

    def _ask(self) -> None:
        self._timer = None
        if self._raft.role_name == "leader":
            self._confirmation.ask()
            self._on_confirmed()

    def begin(self, state: LeaderState, basis: Basis) -> None:
        """Give the next ranges to the appender. All commands that were executed on `state` must be in the log."""
        ranges = next_ranges(self._objects.program, self._tables, state.rows) if self._are_rows_due() else []
        self._appender.begin_ranges([*state.take_types(), *ranges], basis)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
