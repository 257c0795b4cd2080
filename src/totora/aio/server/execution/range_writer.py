"""`RangeWriter`: decides when the leader appends what belongs to no call (docs/design/schemas.md).

all members have one release -> `CopyBegun` -> they compare their values -> row ranges -> the first catalog
then: new names, versions and conversions -> no catalog again, if every node is to execute commands
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from ....core.rules import Rule
from ....core.version_numbers import library_of, program_of
from ....machines.effects.agreement_choice import DueTypes
from ....machines.effects.catalog_changes import CatalogChanges, skip_numbers, unskipped
from ....machines.effects.leader_state import LeaderState
from ....machines.effects.row_ranges import next_ranges
from ....machines.objects import Objects
from ....machines.store.changes import CatalogAgreed, Change, ValueStored
from ....machines.store.effects import OwnChanges, RangeItem
from ....machines.store.equal_rows import ALL
from ....machines.transactions.running import CurrentCall
from ....ports import Timer
from ...api.execution import marked
from ..peers import Peers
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
        peers: Peers,
    ) -> None:
        self._types = DueTypes(objects.program, peers.have_same_types)
        self._peers, self._database = peers, objects.database
        self._runs_once: Final = context.local.runs_once(context.settings)
        self._copy: tuple[int, ...] | None = None
        """The `_epoch` in which this node has begun a copy."""
        self._skipped_in: tuple[int, ...] | None = None
        self._agreed: object = None
        self._narrow: object = None
        self._version = 0
        self._due: dict[tuple[bool, ...], bool] = {}
        """For those types and that version: whether changes are due, by what all members have."""
        self._context, self._raft = context, context.raft
        self._local, self._progress = context.local, context.progress
        self._objects, self._appender = objects, appender
        self._confirmation, self._on_confirmed = confirmation, on_confirmed
        self._is_asking = False
        self._timer: Timer | None = None

    def is_due(self) -> bool:
        """Whether this node should append ranges or types now. It begins to ask for a confirmation if that is missing."""
        if self._progress.is_restoring or self._raft.role_name != "leader":
            return False
        # The applied state may lack changes that are in the log.
        log, has_catalog = self._raft.log, self._database.catalog is not None
        if self._progress.applied_index < min(self._appender.ranges_index, log.last_index):
            return False
        if self._context.gate.refusal is not None or not (has_catalog or self._runs_once):
            return False
        is_due = self._are_changes_due() if has_catalog else self._are_rows_due()
        return is_due or self._types.are_due(log.summary.machine_version)

    @property
    def _epoch(self) -> tuple[int, ...]:
        """A copy and its confirmation hold while this stays. `end_count` rises if the nodes execute something themselves."""
        raft, equal = self._raft, self._database.equal_rows
        return (
            raft.current_term,
            raft.log.summary.machine_version,
            self._progress.restore_count,
            equal.end_count,
        )

    def _changes(self) -> CatalogChanges:
        return CatalogChanges(
            self._objects.program, self._raft.log.summary.machine_version, self._peers.release
        )

    @property
    def _is_in_force(self) -> bool:
        return program_of(self._objects.signature.version) <= (
            program_of(self._raft.log.summary.machine_version) or 1
        )

    # -- with a catalog

    def _are_changes_due(self) -> bool:
        version, narrow = self._raft.log.summary.machine_version, self._objects.program.too_narrow
        if self._agreed is not self._database.agreed or self._version != version or self._narrow != narrow:
            self._agreed, self._version, self._narrow, self._due = self._database.agreed, version, narrow, {}
        if self._has_changes((self._is_in_force,) * 2) and self._has_changes(self._shared()):
            return True
        return bool(self._objects.group.next_number) and self._must_skip()

    def _has_changes(self, shared: tuple[bool, ...]) -> bool:
        if shared not in self._due:
            self._due[shared] = any(self._changes_if(*shared))
        return self._due[shared]

    def _shared(self) -> tuple[bool, bool, bool]:
        is_in_force, peers, catalog = self._is_in_force, self._peers, self._database.catalog
        return (
            is_in_force and bool(peers.have_same_types()),
            is_in_force and bool(peers.have_same_storage()),
            peers.is_outnumbered(catalog.leaders if catalog else ()),
        )

    def _changes_if(
        self, have_types: bool, have_storage: bool, is_outnumbered: bool = False
    ) -> Iterator[Change]:
        changes = self._changes()
        yield from changes.due(have_types=have_types, have_tables=have_storage, is_outnumbered=is_outnumbered)
        has_plain_class = self._is_in_force and bool(self._objects.program.plain_classes)
        if not self._runs_once and (has_plain_class or (have_storage and changes.knows_all)):
            yield CatalogAgreed(b"")

    def _must_skip(self) -> bool:
        """A hook that needs another release is tried once in each epoch."""
        if self._skipped_in == self._epoch or self._local.time.term < self._raft.current_term:
            return False
        if not unskipped(self._objects.program, self._objects.group.next_number):
            self._skipped_in = self._epoch
        return self._skipped_in != self._epoch

    def _next_changes(self) -> list[Change]:
        changes, summary = list(self._changes_if(*self._shared())), self._raft.log.summary
        if ValueStored in map(type, changes):  # A new object may have to learn of a restore.
            self._skipped_in = None
            return changes
        if not self._must_skip():
            return changes
        self._skipped_in, state = self._epoch, LeaderState(self._objects.program, summary.rules)
        state.changes = [each for each in changes if each != CatalogAgreed(b"")]
        state.check_types(summary.machine_version, self._peers.have_same_types, state.changes)
        with CurrentCall(), marked(summary.rules):
            skip_numbers(
                state, self._objects.group.next_number, partial(self._local.time.failed, "skip_numbers")
            )
        return state.changes

    # -- before the first catalog

    @property
    def _is_new(self) -> bool:
        """Whether all rows come from the initial state and from a leader with these rules."""
        return self._database.equal_rows.is_untouched and self._local.first_rules >= Rule.LOGGED_CATALOG

    def _may_copy(self) -> bool:
        """A new cluster does not wait for a member that was not seen."""
        version = self._raft.log.summary.machine_version
        if library_of(version) < Rule.LOGGED_CATALOG or not self._is_in_force:
            return False
        is_same = self._peers.have_same_storage()
        return self._is_new if is_same is None else is_same

    def _are_rows_due(self) -> bool:
        """Outside of a copy, members may have checksums with different names, so a confirmation would prove nothing."""
        if self._may_copy():
            return self._copy != self._epoch or self._is_new or self._is_confirmed()
        self._copy = None
        return False

    def _next_ranges(self, state: LeaderState) -> Iterator[RangeItem]:
        extents = self._database.equal_rows.extents
        if self._copy != self._epoch:
            self._copy, self._is_asking, extents = self._epoch, False, {}
            yield OwnChanges(list(self._changes().begin_copy()))
            if not self._is_new:
                return
        else:
            yield from state.take_types()
        tables = self._changes().uncopied(extents)
        with marked(self._raft.log.summary.rules):
            ranges = next_ranges(self._objects.program, extents, tables, state.rows)
        yield from ranges
        if sum(each.stop == ALL for each in ranges) == len(tables):
            self._copy = None
            yield OwnChanges(list(self._changes().end_copy(self._objects.group.next_number)))

    def _is_confirmed(self) -> bool:
        context = self._context
        if not self._is_asking:
            self._is_asking = True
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

    # -- appending

    def can_begin(self) -> bool:
        """Changes of the catalog follow from the applied state, so it must have all commands."""
        return self._progress.applied_index >= min(self._appender.last_index, self._raft.log.last_index)

    def begin(self, state: LeaderState, basis: Basis) -> bool:
        """Give what is due to the appender. Returns whether `state` is outdated afterwards."""
        items: list[RangeItem] = []
        if self._database.catalog is None:
            items += self._next_ranges(state) if self._are_rows_due() else ()
        elif self._are_changes_due():
            items.append(OwnChanges(self._next_changes()))
        self._appender.begin_ranges(items or state.take_types(), basis)
        return OwnChanges in map(type, items)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
