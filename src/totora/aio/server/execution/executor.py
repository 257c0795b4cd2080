"""`Executor`: the proposals that wait at the leader until their calls are executed.

    engine -> waiting -> a `Job`, in a thread unless it is short, on the `LeaderState` -> `Appender` -> the core

A call keeps its session, its number and its bytes. So a retry is recognized, and is not executed again.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ....core.batch import UNCOMMITTED_BYTES_MAX, Batch, Kind
from ....core.events import Proposed, ProposedTogether
from ....core.messages import RefusalReason
from ....core.proposals import is_appended, is_new
from ....core.roles import Leader
from ....core.rules import Rule
from ....core.version_numbers import library_of
from ....core.versions import needs_migration
from ....machines.effects.leader_state import LeaderState
from ....machines.effects.recorder import Recorder, Role, roles_of
from ....machines.objects import Objects
from ....machines.store.effects import GROUP_MAX, is_renewal
from ....machines.transactions.running import Moment
from ....ports import CallThreads, Timer
from ....types import LogIndex, Term
from ..apply.progress import SLOW_NS
from ..peers import Peers
from ..replica.confirmation import Confirmation
from ..replica.context import Context
from .appender import Appender, Basis
from .deadlines import Deadlines
from .job import Job
from .range_writer import RangeWriter
from .runner import Runner
from .short_commands import ShortCommands
from .waiting import Failure, Part, Waiting, Work

REPORT_NS: Final = 250_000_000
"""At this interval, clients whose calls wait learn that the leader is executing. Otherwise they would leave their node."""

RETRY_NS: Final = 10_000_000
"""While it cannot go on, it looks again at this interval, and whenever entries are applied."""

RENEW_CALLS: Final = 16_384
RENEW_BYTES: Final = 16 << 20
"""After this much, the leader waits until all is applied, and takes a new state. That frees what only the old one has."""


class Executor:
    """Gets every proposal of a leader whose program runs commands once.

    Calls are executed in the order of their arrival, each on the effects of all earlier ones. So if one of those does not reach
    the log, the leader's state is dropped. A new one is taken only when all earlier commands are applied.
    """

    def __init__(
        self,
        context: Context,
        objects: Objects,
        threads: CallThreads,
        confirmation: Confirmation,
        on_slow: Callable[[str, int], None],
        peers: Peers,
    ) -> None:
        self._context, self._engine = context, context.engine
        self._gate, self._local, self._progress = context.gate, context.local, context.progress
        self._state: Final = context.raft.state
        self.objects: Final = objects
        self._attempts: Final = context.supervisor.attempts
        self._roles: Final = roles_of(self.objects.program)
        self._passing: Final = {name for name, role in self._roles.items() if role is Role.OTHER}
        self._short: Final = ShortCommands(objects, self._roles)
        self._on_slow: Final = on_slow
        self._do_members_agree: Final = peers.have_same_types
        self.runs_once: Final = self._local.runs_once(context.settings)
        """False: it executes commands only until all members have chosen to execute them on every node."""
        self._runner: Final = Runner(context, threads, self._work, self._timed_out, self._report_if_slow)
        self._appender: Final = Appender(self._engine, context.settings)
        self._ranges: Final = RangeWriter(context, objects, self._appender, confirmation, self.review, peers)
        self._group_max, self._renew_bytes = map(context.settings.threshold, (GROUP_MAX, RENEW_BYTES))
        self._deadlines: Final = Deadlines()
        self._waiting: Final = Waiting()
        self._queued, self._taken = self._waiting.queued, self._waiting.taken
        self._parts: list[Part] = []
        """What the appender has got."""
        self._timer_ns = self._report_ns = self._began_ns = 0
        self._recorder: Recorder | None = None
        self._basis: tuple[Basis, int] | None = None
        """What `_recorder` or `_awaited_index` is for, with the number of restores."""
        self._awaited_index: LogIndex = 0
        self._calls = 0
        self._moment: Moment | None = None
        self._timer: Timer | None = None
        self._is_working = self._is_soon = self._is_short = False

    @property
    def is_active(self) -> bool:
        return bool(self._waiting.calls) or self._is_wanted

    @property
    def _is_wanted(self) -> bool:
        summary = self._state.log.summary
        if not self.runs_once:  # The entries of earlier leaders may have a catalog.
            is_behind = self._progress.is_restoring or self._local.time.term < self._state.current_term
            may_have = is_behind and library_of(summary.machine_version) >= Rule.LOGGED_CATALOG
            return may_have or self.objects.database.catalog is not None
        return summary.rules >= Rule.EFFECTS and self.objects.can_run_once(summary.machine_version)

    @property
    def is_appending(self) -> bool:
        return self._appender.is_busy

    @property
    def is_busy(self) -> bool:
        """Whether a change of the leader would discard long work."""
        return self._runner.is_running or self._appender.is_busy

    @property
    def running_ns(self) -> int:
        """For how long the current commands have been running; 0: none are."""
        return self._runner.running_ns

    @property
    def waiting_calls(self) -> int:
        """The number of calls that are not appended yet, including the one that runs."""
        return self._waiting.calls

    @property
    def late_calls(self) -> int:
        """The number of calls that have failed with Overloaded, because they could not be answered in time."""
        return self._deadlines.late_calls

    def unappended(self) -> list[Proposed]:
        return [each.proposal for each in self._parts] + [each.rest for each in (*self._taken, *self._queued)]

    def outcomes_at(self, index: LogIndex, term: Term) -> list[object] | None:
        """The outcomes of a committed batch, if this leader knows them before it has applied it, and may tell them."""
        if self._gate.refusal is not None or self._gate.calls.is_held:
            return None
        return self._appender.answers.find(index, term)

    # -- events

    def add(self, proposals: list[Proposed]) -> None:
        if not isinstance(self._state.role, Leader):
            self._engine.append(ProposedTogether(proposals))
            return
        waiting, now = self._waiting, self._context.clock.now_ns()
        if not waiting.calls:
            self._report_ns = now + REPORT_NS
        passing: list[Proposed] = []
        for proposal in proposals:
            proposal.arrived_ns = proposal.arrived_ns or now
            if waiting.calls and is_appended(self._state, proposal):
                passing.append(proposal)
            elif waiting.calls and waiting.join(proposal):
                continue
            elif self._may_pass(work := Work(proposal), now) and not waiting.has_client(proposal):
                passing.append(proposal)
            elif waiting.add(work):
                self._deadlines.latest = proposal.session, proposal.sequence + proposal.count - 1
            else:
                self._engine.refuse(proposal, "overloaded")
        if passing:
            self._engine.append(ProposedTogether(passing))
        if not self._is_soon:
            self._work()

    def _may_pass(self, work: Work, now: int) -> bool:
        """Whether no command depends on a proposal. So leases are renewed, and jobs are taken, beside a slow command."""
        if not work.names <= self._passing:
            return False
        kept = self.objects.program.kept
        is_known = self.objects.database.catalog or self._local.time.term == self._state.current_term
        # The other members may lack a queue until the catalog has it.
        if (new := kept.undeclared if is_known else kept.own_parts) and any(
            name.rpartition(".")[0] in new for name in work.names
        ):
            return False
        if not all(map(is_renewal, work.calls)):
            return now < work.safe_ns and not self._appender.is_busy
        work.proposal.is_renewal = self._may_renew()
        return work.proposal.is_renewal or not self._appender.is_busy

    def _may_renew(self) -> bool:
        """Whether a renewal disturbs neither the effects that are being appended, nor an upgrade."""
        state, leader = self._state, self._state.role
        is_allowed = library_of(state.log.summary.machine_version) >= Rule.PASSING_RENEWALS
        if not isinstance(leader, Leader) or (upgrade := leader.upgrade) is None:
            return is_allowed
        is_migration = self._is_wanted and needs_migration(state, upgrade.machine_version)
        return is_migration and (is_allowed or leader.upgrade_index == upgrade.first_index)

    def _let_pass(self) -> None:
        """Append the proposals that have only waited for large effects, or for earlier calls of their client."""
        for work in self._waiting.take_passing(partial(self._may_pass, now=self._context.clock.now_ns())):
            self._pass_on(work.rest)

    def _pass_on(self, proposal: Proposed) -> None:
        """Let the core respond to a proposal that needs no execution."""
        self._engine.append(ProposedTogether([proposal]))
        if repetitions := self._waiting.forget(proposal):
            self.add(repetitions)

    def applied(self, index: LogIndex) -> None:
        """More entries are executed."""
        self._appender.answers.forget(index)
        if not self._taken and not self.is_busy and index >= self._appender.last_index:
            self._attempts.committed(index)
            if self._recorder is not None:
                self._recorder.state.settle()
                if self._is_worn(self._recorder):
                    self._drop_state()
        self.review()

    def review(self) -> None:
        """Call this regularly, because a member may get the release of this node without any entry."""
        if not self._is_soon and (self._queued or self._are_ranges_due()):
            self._context.guard(self._work)

    def _are_ranges_due(self) -> bool:
        return not self._taken and self._is_wanted and self._ranges.is_due()

    def abandon(self) -> None:
        """This node no longer leads. Nothing of the waiting proposals is in a log."""
        self._refuse_all("not_leader")
        self._attempts.lost_leadership()
        self._appender.answers.clear()

    def stop(self) -> None:
        """The node stops."""
        self._ranges.stop()
        if self._timer is not None:
            self._timer.cancel()

    # -- the work

    def _work(self) -> None:
        """Do what is possible in this turn of the event loop. Responses to this node itself may lead back here."""
        if self._is_working:
            return
        self._is_working = True
        try:
            self._append_finished()
            has_run = not self.is_busy and self._run_next()
            if has_run:
                self._append_finished()
            if self._waiting.calls:
                self._report()
        finally:
            self._is_working = False
        if self._appender.is_busy:
            self._schedule(0 if self._appender.can_step else RETRY_NS)
        elif self._runner.is_running:  # The calls that have ended before the slow one must not wait for it.
            self._schedule(max(RETRY_NS, min(self._runner.running_ns, REPORT_NS)))
        elif self._waiting.calls:
            self._schedule(0 if has_run else RETRY_NS)

    def _report(self) -> None:
        """A leader that waits for anything else than commands reports nothing, because it may be stuck."""
        now = self._context.clock.now_ns()
        if now >= self._report_ns:
            self._report_ns = now + REPORT_NS
            if not self._appender.is_busy:
                self._let_pass()
            if self.is_busy or now - self._began_ns < REPORT_NS:
                for proposal in self._waiting.last_attempts(self._parts):
                    self._engine.refuse(proposal, "executing")

    def _schedule(self, wait_ns: int) -> None:
        clock, again = self._context.clock, partial(self._context.guard, self._again, not wait_ns)
        if not wait_ns and not self._is_soon:
            self._is_soon = True
            clock.call_soon(again)
        elif wait_ns and (self._timer is None or clock.now_ns() + wait_ns < self._timer_ns):
            if self._timer is not None:
                self._timer.cancel()
            self._timer_ns = clock.now_ns() + wait_ns
            self._timer = clock.call_at(self._timer_ns, again)

    def _again(self, was_urgent: bool) -> None:
        if was_urgent:
            self._is_soon = False
        else:
            self._timer = None
        self._work()

    def _run_next(self) -> bool:
        """Begin a job. Returns whether there was one."""
        leader = self._state.role
        if not isinstance(leader, Leader) or not (self._waiting.calls or self._are_ranges_due()):
            return False
        if leader.is_leaving or leader.upgrade is not None or self._gate.refusal is not None:
            self._refuse_all("transfer")  # A leader whose state is wrong would give that state to all.
            return False
        if (
            not self._is_wanted
        ):  # A member has returned with an earlier release, before the log required these rules.
            self._engine.append(ProposedTogether(self._take_all()))
            return False
        if (recorder := self._current_recorder()) is None:
            return False
        if self._are_ranges_due():
            if not self._ranges.can_begin():
                return False
            if self._ranges.begin(recorder.state, self._current_basis()[0]):
                self._drop_state()
            return True
        if not self._taken and leader.uncommitted_bytes <= UNCOMMITTED_BYTES_MAX:
            self._take()
        if not self._taken:
            return False
        is_short = self._is_short = self._short.include({name for work in self._taken for name in work.names})
        moment, clock = self._next_moment(leader), self._context.clock
        self._runner.run(
            Job(recorder, self._taken, moment, clock, self._attempts, self._deadlines, is_short=is_short)
        )
        return True

    def _take(self) -> None:
        """Choose the next proposals. The core answers those that it would not append."""
        sequences: dict[int, int] = {}
        while self._queued and len(self._taken) < self._group_max:
            proposal = self._queued[0].rest
            if self._taken and proposal.condition is not None:
                return
            if is_new(self._state, proposal, sequences):
                self._taken.append(self._queued.popleft())
                sequences[proposal.session] = proposal.sequence + proposal.count
                self._calls += proposal.count
            elif self._taken:  # Its answer may depend on those.
                return
            else:
                self._pass_on(self._queued.popleft().rest)

    def _append_finished(self) -> None:
        appender, taken, was_busy = self._appender, self._taken, self._appender.is_busy
        if not was_busy and taken and len(taken[0].items) > taken[0].appended:
            assert self._basis is not None, "they were executed on a state"
            if self._basis != self._current_basis() or self._gate.refusal is not None:
                self._start_over()
                return
            may_divide = not self._is_short and self._state.log.summary.rules >= Rule.DIVIDED_PROPOSALS
            self._parts = self._waiting.take_finished(self._context.clock if may_divide else None)
            if self._parts:
                appender.begin(self._parts, self._basis[0])
        if not appender.is_busy:
            return
        if not appender.step():
            self._start_over()
        if not appender.is_busy:
            parts, self._parts = self._parts, []
            if repetitions := [each for part in parts for each in self._waiting.forget(part.proposal)]:
                self.add(repetitions)
            if was_busy:
                self._let_pass()

    def _timed_out(self, failure: Failure) -> None:
        """The abandoned job may have left a part of a command in the state. So the unappended calls are executed again."""
        for work in self._taken:
            if len(work.items) < len(work.calls):
                work.failures[len(work.items)] = failure
                break
        self._start_over()
        self._work()

    def _report_if_slow(self, name: str, duration_ns: int) -> None:
        self._deadlines.took(name, duration_ns, self._began_ns + duration_ns)
        if duration_ns >= SLOW_NS:
            self._short.took_long(name)
            self._on_slow(name, duration_ns)

    # -- the state of the leader

    def _current_basis(self) -> tuple[Basis, int]:
        summary = self._state.log.summary
        term = self._state.current_term
        return (term, summary.machine_version, summary.rules), self._progress.restore_count

    def _is_worn(self, recorder: Recorder) -> bool:
        return self._calls >= RENEW_CALLS or recorder.state.size_bytes >= self._renew_bytes

    def _needs_new_state(self, recorder: Recorder) -> bool:
        if not self._taken:
            return recorder.state.is_uncertain or self._is_worn(recorder)
        return recorder.state.is_uncertain and not self._taken[0].items  # A request is executed on one state.

    def _current_recorder(self) -> Recorder | None:
        """None: the state after the last command in the log is not known yet."""
        progress, log, basis = self._progress, self._state.log, self._current_basis()
        if basis != self._basis or (self._recorder is not None and self._needs_new_state(self._recorder)):
            self._start_over()
            self._basis, self._awaited_index = basis, log.last_index
        if progress.is_restoring or progress.is_unusable or self._gate.calls.is_held:
            return None
        # Until the log requires these rules, a member could go back to a release that cannot apply effects.
        is_required = library_of(log.summary.machine_version) >= Rule.EFFECTS
        if self._recorder is None and is_required and progress.applied_index >= self._awaited_index:
            state = LeaderState(self.objects.program, log.summary.rules)
            state.check_types(log.summary.machine_version, self._do_members_agree)
            self._recorder, self._calls = (
                Recorder(state, roles_of(state.program), self._local.commands.read),
                0,
            )
        return self._recorder

    def _next_moment(self, leader: Leader) -> Moment:
        """The time for the next commands, and an index that is not above theirs."""
        state, now = self._state, self._context.clock.now_ns()
        summary, self._began_ns = state.log.summary, now
        place = Kind.ENTRIES, summary.rules, 0, 0, 1, state.current_term, state.log.last_index + 1, 0, 0
        batch = Batch(
            b"", (0, 0, *place, now + leader.epoch_ns, summary.machine_version, leader.correction_s)
        )
        draws = 0 if self._moment is None else self._moment.draws  # Jobs may have the same time and index.
        self._moment = Moment(batch, self._engine.log_age_ns(now) or 0, draws)
        return self._moment

    def _drop_state(self) -> None:
        self._runner.abandon()
        self._recorder = self._basis = None

    def _start_over(self) -> None:
        """Drop the state, and let the proposals that were executed on it wait again."""
        self._drop_state()
        while self._taken:
            self._queued.appendleft(work := self._taken.pop())
            work.items = work.items[: work.appended]

    # -- the waiting proposals

    def _take_all(self) -> list[Proposed]:
        self._start_over()
        if parts := self._appender.cancel():
            self._parts = []
        return self._waiting.take_all(parts)

    def _refuse_all(self, reason: RefusalReason) -> None:
        for proposal in self._take_all():
            self._engine.refuse(proposal, reason)
