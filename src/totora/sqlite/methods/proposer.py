"""`Proposer`: decides when the leader executes calls, and whether it may append their records.

    engine -> queue -> a group runs in the machine's thread -> the core -> committed and applied -> the next group

A group begins only when the whole log is applied, and is appended only if its `_Origin` is unchanged. So each record
follows exactly the data on which it was made. The sessions, sequence numbers and responses stay those of the calls.

Calls that arrive while a group runs join it, so that they share its round trip, its syncs and its transaction.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final, NamedTuple

from ...raft.core.batch import HEADER_BYTES, UNCOMMITTED_BYTES_MAX
from ...raft.core.events import EffectsProposed, Proposed, ProposedTogether
from ...raft.core.messages import RefusalReason
from ...raft.core.proposals import is_new
from ...raft.core.roles import Leader
from ...raft.state.observers import Observer
from ...raft.state.replica.context import Context
from ...raft.state.stored.call_watch import CallWatch
from ...raft.state.stored.data import RUN_NS
from ...raft.state.stored.executors import Executors
from ...raft.state.stored.jobs import Jobs
from ...types import LogIndex, Term
from .data import Conditions, RecordedData, free_bytes

WAITING_MAX: Final = 4_096
"""Further proposals are refused as overloaded."""


class _Origin(NamedTuple):
    """What a record relies on. basis: see `EffectsProposed`."""

    basis: tuple[Term, int, int]
    last_user_index: LogIndex
    restore_count: int


class Proposer(Observer):
    """The `Executing` of a node."""

    is_active = True
    is_appending = False  # A group is appended in one step.
    is_busy = False  # A long call must not delay a handover, which may be its remedy.

    def __init__(
        self, context: Context, data: RecordedData, jobs: Jobs, watch: CallWatch, executors: Executors
    ) -> None:
        self._context: Final = context
        self._state: Final = context.raft.state
        self._data: Final = data
        self._jobs: Final = jobs
        self._watch: Final = watch
        self._executors: Final = executors
        self._limit_bytes: Final = context.settings.batch_limit_bytes - HEADER_BYTES
        self._waiting: list[Proposed] = []
        self._waiting_bytes = 0
        self._group: list[Proposed] | None = None
        """The proposals in the thread."""
        self._began_ns = 0
        self._is_scheduled = False

    @property
    def has_work(self) -> bool:
        return isinstance(self._state.role, Leader)

    @property
    def running_ns(self) -> int:
        return 0 if self._group is None else self._context.clock.awake_ns() - self._began_ns

    @property
    def late_calls(self) -> int:
        return self._data.late_calls

    def take_outcomes(self, index: LogIndex, term: Term) -> None:
        """Each answer comes from its applied entry."""

    def unappended(self) -> list[Proposed]:
        return (self._group or []) + self._waiting

    def add(self, proposals: list[Proposed]) -> None:
        if not self.has_work:
            self._refuse(proposals, "not_leader")
        elif len(self._waiting) >= WAITING_MAX or self._waiting_bytes >= UNCOMMITTED_BYTES_MAX:
            self._refuse(proposals, "overloaded")
        else:
            for each in proposals:
                each.arrived_ns = each.arrived_ns or self._context.clock.now_ns()
                self._enqueue(each)
            self._wake()

    def applied(self, _: LogIndex) -> None:
        self._wake()

    def review(self) -> None:
        if self.running_ns >= RUN_NS:  # Senders would leave a node that stays silent.
            self._refuse([each for each in self.unappended() if each.is_divisible], "executing")
        self._wake()

    def abandon(self) -> None:
        group, self._group = self._group or [], None
        self._refuse(group + self._take_waiting(), "not_leader")

    def stop(self) -> None:
        """The engine calls `abandon`, which also interrupts a command."""

    def _enqueue(self, proposal: Proposed) -> None:
        self._waiting.append(proposal)
        self._waiting_bytes += len(proposal.body)

    def _take_waiting(self) -> list[Proposed]:
        waiting, self._waiting, self._waiting_bytes = self._waiting, [], 0
        return waiting

    def _wake(self) -> None:
        if self._waiting and self._group is None and not self._is_scheduled:
            self._is_scheduled = True
            self._context.clock.call_soon(partial(self._context.guard, self._begin))

    def _origin(self) -> _Origin | None:
        """None: this node may not append records now."""
        leader, summary, context = self._state.role, self._state.log.summary, self._context
        if not isinstance(leader, Leader) or leader.is_leaving or leader.upgrade is not None:
            return None
        if not context.gate.is_open or context.progress.is_restoring:
            return None
        basis = self._state.current_term, summary.machine_version, summary.rules
        return _Origin(basis, summary.last_user_index, context.progress.restore_count)

    def _begin(self) -> None:
        self._is_scheduled = False
        context, origin = self._context, self._origin()
        if origin is None or self._executors.holds_calls():
            self._refuse(self._take_waiting(), "transfer")  # The senders try again in a moment.
            return
        if context.progress.applied_index < self._state.log.last_index:
            return
        group: list[Proposed] = []
        others = self._fill(group)
        if group:
            self._began_ns = context.clock.awake_ns()
            self._submit(group, origin, [])
        if others:
            context.engine.append(ProposedTogether(others))

    def _submit(self, group: list[Proposed], origin: _Origin, done: list[Proposed]) -> None:
        self._group = group
        job = partial(self._data.run_group, group, self._conditions(group), done)
        self._jobs.submit(job, partial(self._end, group, origin))

    def _fill(self, group: list[Proposed]) -> list[Proposed]:
        """Add the new proposals. Returns those to which the core only responds. Those that depend on the group go on waiting."""
        others: list[Proposed] = []
        sequences = {each.session: each.sequence + each.count for each in group}
        for each in self._take_waiting():
            if group and each.condition is not None:
                self._enqueue(each)
            elif is_new(self._state, each, sequences):
                group.append(each)
                sequences[each.session] = each.sequence + each.count
            elif each.session in sequences:
                self._enqueue(each)
            else:
                others.append(each)
        return others

    def _grow(self, group: list[Proposed], done: list[Proposed]) -> bool:
        """Add waiting proposals to a group that has run completely, and has time and room left. Returns whether it has grown."""
        if not self._waiting or len(done) < len(group) or done[-1].count < group[-1].count:
            return False
        is_full = self.running_ns >= RUN_NS or free_bytes(done, self._limit_bytes) <= 0
        if is_full or self._executors.holds_calls():
            return False
        for each in self._fill(group) + self._take_waiting():
            self._enqueue(each)
        return len(group) > len(done)

    def _conditions(self, group: list[Proposed]) -> Conditions:
        context = self._context
        return Conditions(
            read=context.local.reader().read,
            limit_bytes=self._limit_bytes,
            timeout_ns=context.settings.command_timeout_ns,
            age_ns=context.engine.log_age_ns(context.clock.now_ns()) or 0,
            now_ns=context.clock.now_ns,
            awake_ns=context.clock.awake_ns,
            begin=self._watch.begin,
            run=self._watch.run,
            end=self._watch.end,
            is_unwanted=lambda: self._group is not group,
        )

    def _end(self, group: list[Proposed], origin: _Origin, done: list[Proposed]) -> None:
        if self._group is not group:
            return
        if origin != self._origin():
            done = []
        if self._grow(group, done):
            self._submit(group, origin, done)
            return
        self._group = None
        for each in group[len(done) :] + self._take_waiting():
            self._enqueue(each)
        if done:
            self._context.engine.append(EffectsProposed(origin.basis, 0, [], done))
        self._wake()

    def _refuse(self, proposals: Iterable[Proposed], reason: RefusalReason) -> None:
        for each in proposals:
            self._context.engine.refuse(each, reason)
