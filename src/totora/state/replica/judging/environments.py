"""`Environments`: keeps a node from executing new commands with another Python or SQLite than the other members.

The *environment* of a node is its minor version of Python and, for a `SqliteMachine`, its build of SQLite. The same
command may compute other values in another environment. See docs/design/divergence.md#mixed-versions.
"""

from collections.abc import Callable
from typing import Final, Literal

from ....raft.client.diagnosis import format_nodes
from ....raft.core.batch import Batch, Kind
from ....raft.core.configuration import Configuration
from ....raft.core.messages import StateReport
from ....raft.core.quorum import has_quorum
from ....raft.core.roles import Leader
from ....types import FAR_NS, NodeId
from ....version_numbers import program_of
from ...apply.checksum_entries import ChecksumEntry
from ...fingerprint.environment import environment_of
from ..context import Context
from ..evidence.former_environment import FormerEnvironment
from ..repairing.verdict import better_members, is_unconfirmed
from .replay_judge import ReplayJudge

_WHY_WAITING: Final = (
    "it executes no new commands, because other voters have another Python or SQLite, which may compute other values. "
    "{remedy}. If your results do not depend on those versions, restart this node with --mixed-versions or "
    "Settings(mixed_versions=True) (docs/guide/upgrade.md#a-node-executes-no-new-commands)"
)
_COPY: Final = (
    "Stop all programs that write and restart this node, or restart all nodes together with the same versions"
)
_CATCH_UP: Final = (
    "Its machine has no snapshots, so restart this node with the versions of those voters. When it has caught up, stop "
    "all programs that write, and upgrade again"
)


def _is_original(report: StateReport) -> bool:
    """Whether a member has the acknowledged effect of all commands that it has reached, and takes new ones."""
    return report.is_trusted and not (is_unconfirmed(report) or report.is_waiting)


class Environments:
    """Knows the environments of the members, and makes this node wait if commands must run in another one.

    A waiting node has halted before a new command. It still votes, but it refuses calls, so it hands over, is not
    ready, and lets no further host be stopped. It waits until its next start, because only a start checks the missed
    commands, as a replay.

    own_report: returns what this node tells the members.
    ask_members: exchanges reports with the connected members.
    on_waiting: called when the node begins to wait.
    lack_of_voters: why the node refuses calls until an absent voter has reported, or None if it does not.
    """

    def __init__(
        self,
        context: Context,
        former: FormerEnvironment,
        replay: ReplayJudge,
        own_report: Callable[[], StateReport],
        ask_members: Callable[[], None],
        on_waiting: Callable[[], None],
    ) -> None:
        self._context, self._raft, self._former, self._replay = context, context.raft, former, replay
        self._own_report, self._ask_members, self._on_waiting = own_report, ask_members, on_waiting
        self._own: Final = environment_of(context.program)
        self._is_enabled: Final = former.matters
        self.is_waiting = False
        local = context.local
        can_copy = local.takes_snapshots or local.is_in_memory
        self.why_waiting: Final = _WHY_WAITING.format(remedy=_COPY if can_copy else _CATCH_UP)
        self.lack_of_voters: str | None = None
        self._refusal_ns = FAR_NS
        """When the node refuses calls if it still stands before an old command, because it lacks a voter's report."""
        self._reports: dict[NodeId, StateReport] = {}
        """The last report of each member. It is dropped when the member connects, because it may have restarted."""
        self._has_new_entry = self._has_new_command = False
        self._is_undecided = False
        """Whether the applier stands before a batch until further reports arrive."""
        self._cleared_for: tuple[Configuration, NodeId | None, bool] | None = None
        """The members, the leader and `_has_new_entry` when commands were last admitted, or None after a report.

        While they stay the same, a further batch of commands needs no decision.
        """
        if self._is_enabled:
            context.applier.admits = self._admits

    # -- events

    def link_up(self, peer: NodeId) -> None:
        if self._is_enabled:
            self._reports.pop(peer, None)
            self._cleared_for = None
            self._ask_members()

    def received(self, peer: NodeId, report: StateReport) -> None:
        if self._is_enabled:
            self._reports[peer] = report
            self._cleared_for = None
            self._review_originals()
            if self._former.may_reach_further and environment_of(report.program) == self._own:
                self._former.note(self._former.program, report.former_index)
            if self._is_other(self._environment_at(self._raft.leader_id)):
                self._replay.suspect_environment()
            if self._is_undecided:
                self._context.applier.wake()

    def passed_checksums(self, entry: ChecksumEntry) -> None:
        """Note a checksum entry of the log, whose program may have executed the replayed commands."""
        if self._is_enabled and self._former.has_other_versions(entry.program):
            if entry.digests and not entry.is_replayed:
                self._former.note(entry.program, entry.first_index + len(entry.digests) - 1)
            self._replay.suspect_environment()

    def restored(self) -> None:
        """Halt again after the state was replaced, because a restore ends every other kind of halt."""
        if self.is_waiting:
            self._context.local.halt_reason = self.why_waiting

    def tick(self) -> None:
        """Repeat the exchange of reports while somebody depends on it, because a report may get lost."""
        if not self._is_enabled:
            return
        self._review_former()
        self._review_originals()
        self._review_refusal()
        is_changing = isinstance(role := self._raft.role, Leader) and role.quorum_check is not None
        if self.is_waiting or self._is_undecided or is_changing or self._unreported:
            self._ask_members()
        if self._is_undecided:
            self._context.applier.wake()

    # -- the members

    def _is_other(self, environment: int) -> bool:
        return environment not in (0, self._own)

    def _environment_at(self, id: NodeId | None) -> int:
        """Return the environment in which this member executes new commands, or 0 if it waits or has not reported."""
        if id == self._raft.id:
            return self._own
        report = None if id is None else self._reports.get(id)
        return 0 if report is None or report.is_waiting else environment_of(report.program)

    @property
    def _voters(self) -> frozenset[NodeId]:
        return self._raft.configuration.voters | self._raft.configuration.voters_old

    @property
    def _unreported(self) -> set[NodeId]:
        """The connected members whose report is missing. A member without a state machine sends none."""
        state = self._raft.state
        return {id for id in state.linked if state.had_machine[id] and id not in self._reports}

    def _has_majority(self, environment: int, *, default: int = 0) -> bool:
        """Whether most voters have this environment. Those that wait or have not reported count for `default`."""
        return has_quorum(
            self._raft.configuration, lambda id: (self._environment_at(id) or default) == environment
        )

    @property
    def _lacks_reports(self) -> bool:
        """Whether a report is missing that could change the decision about a command."""
        unreported = self._unreported & self._voters
        return self._raft.leader_id in unreported or (bool(unreported) and not self._has_majority(self._own))

    def _decide(self, batch: Batch) -> Literal["execute", "wait", "undecided"]:
        """Return what this node does with a batch that runs code of the user."""
        if self._lacks_reports:
            return "undecided"
        if not self._has_new_entry:
            # A replay may run in any environment, because its outcome is verified.
            return "undecided" if self._needs_all_voters(batch) else "execute"
        leader_id = self._raft.leader_id
        if leader_id in self._reports and self._reports[leader_id].mixed_versions:
            return (
                "execute"  # The declaration may reach one host at a time, and must not make the others wait.
            )
        of_leader = self._environment_at(leader_id) or self._own
        others = set(filter(self._is_other, map(self._environment_at, self._voters)))
        if leader_id is not None and others == {of_leader}:
            # The leader may count the voters differently, or have release 0.19.0, which never waits. Its decision
            # applies, so that a command never runs in both environments.
            return "wait" if self._reports[leader_id].applied_index >= batch.first_index else "undecided"
        return "wait" if any(self._has_majority(each, default=of_leader) for each in others) else "execute"

    @property
    def _absent_voters(self) -> list[NodeId]:
        state = self._raft.state
        return sorted(self._voters - state.linked - self._reports.keys() - {state.id})

    def _needs_all_voters(self, batch: Batch) -> bool:
        """Whether only an absent voter can say if this old batch has been acknowledged with the former versions.

        A machine in memory without snapshots does not ask, because no member could supply the acknowledged effect.
        """
        former, local = self._former, self._context.local
        if not former.may_reach_further or (local.is_in_memory and not local.takes_snapshots):
            return False
        is_known = batch.first_index <= former.last_index or better_members(self._reports, batch.first_index)
        return not is_known and bool(self._absent_voters or self._unreported & self._voters)

    @property
    def awaits_voters(self) -> bool:
        return self._refusal_ns < FAR_NS

    def _review_refusal(self) -> None:
        """Refuse calls with the remedy if a voter stays absent, because they would otherwise only time out."""
        why = None
        if self._context.clock.now_ns() >= self._refusal_ns and (absent := self._absent_voters):
            why = (
                f"{format_nodes(absent)} {'is' if len(absent) == 1 else 'are'} not connected, and may have acknowledged "
                f"entry {self._former.last_index + 1:,} with the former Python or SQLite: start {format_nodes(absent)}, "
                "or start the other nodes with their former versions, or accept that its effect may change with "
                f"`--accept-replay {self._raft.log.last_index}`"
            )
        if bool(why) != bool(self.lack_of_voters):
            self.lack_of_voters = why
            self._context.applier.review_release()

    def _review_originals(self) -> None:
        """Tell the core which members would go on serving the acknowledged values, so that a change keeps one of them."""
        reports = {id: each for id, each in self._reports.items() if id in self._raft.state.linked}
        is_mixed = any(
            each.is_waiting or self._former.has_other_versions(each.program) for each in reports.values()
        )
        originals, possible, waiting = set[NodeId](), set[NodeId](), set[NodeId]()
        if is_mixed or self.is_waiting or self._unreported - self._voters:
            reports[self._raft.id] = self._own_report()
            waiting = {id for id, each in reports.items() if each.is_waiting}
            originals = {id for id, each in reports.items() if _is_original(each)}
            if self._raft.id in originals:
                # The next command of this node would make the members with another environment wait.
                originals = {id for id in originals if self._environment_at(id) == self._own}
            possible = self._unreported
        self._context.engine.note_originals(frozenset(originals), frozenset(possible), frozenset(waiting))

    # -- the applier

    def _admits(self, batch: Batch) -> bool:
        """Return whether the applier may begin this batch. Otherwise it is woken later, unless the node waits."""
        # The answer is remembered, because a node that has led since its start takes all entries for old ones again
        # when it first hears another leader.
        is_new = self._has_new_entry = self._has_new_entry or not self._context.engine.is_old(batch)
        state = self._raft.state
        situation = state.configuration, state.leader_id, is_new
        if situation == self._cleared_for and batch.kind == Kind.ENTRIES:
            return True
        if self.is_waiting:
            return False
        decision = self._decide(batch) if self._runs_user_code(batch) else None
        if decision == "undecided" and not self._is_undecided:
            self._ask_members()
        self._is_undecided = decision == "undecided"
        self._cleared_for = situation if decision == "execute" else None
        if decision == "undecided" and not is_new and self._needs_all_voters(batch):
            self._await_voters(batch)
        elif self.awaits_voters:
            self._refusal_ns = FAR_NS
            self._review_refusal()
        if decision == "wait":
            self._wait()
        elif decision == "execute" and is_new:
            self._has_new_command = True
            self._review_former()
        elif decision == "execute":
            self._note_replay(batch)
        return decision in ("execute", None)

    def _await_voters(self, batch: Batch) -> None:
        self._refusal_ns = min(self._refusal_ns, self._context.after_timeouts(2))
        # A restart continues the wait only if the record reaches as far as the saved state.
        self._former.note(self._former.program, batch.first_index - 1)

    def _runs_user_code(self, batch: Batch) -> bool:
        """Whether this batch has commands or a migration, or lets something expire in `pass_time`."""
        time = self._context.local.time
        if batch.kind == Kind.ENTRIES or program_of(batch.machine_version) > program_of(time.version):
            return True
        deadline_ns = time.next_deadline()
        return deadline_ns is not None and deadline_ns <= time.age_at(batch)

    def _note_replay(self, batch: Batch) -> None:
        """Make sure that the outcome of this old batch is verified if it may have run in another environment."""
        former = self._former
        if former.may_reach_further and better_members(self._reports, batch.first_index):
            former.note(former.program, self._raft.commit_index)
        if former.includes(batch.first_index):
            self._replay.suspect_environment()
        leader = self._reports.get(self._raft.leader_id or 0)
        if leader is not None and self._former.has_other_versions(leader.program):
            self._replay.suspect_environment()
            if _is_original(leader):
                self._former.note(leader.program, self._raft.commit_index)
        if batch.kind != Kind.ENTRIES and self._context.local.time.passes:
            self._context.applier.report_expiry(batch)

    def _review_former(self) -> None:
        if self._has_new_command and self._context.gate.is_open:
            self._former.forget()

    def _wait(self) -> None:
        self.is_waiting = True
        self._context.local.halt_reason = self.why_waiting
        # The next start may replay the missed commands before it hears from any member, so it needs a record of them.
        for report in self._reports.values():
            self._former.note(report.program, self._raft.log.last_index)
        self._on_waiting()
        self._context.applier.review_release()
        self._ask_members()
