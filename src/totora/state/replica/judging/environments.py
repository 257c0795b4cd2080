"""`Environments`: keeps a node from executing a command for which the log names another Python or SQLite.

The *environment* of a node is its minor version of Python and, for a `SqliteMachine`, its build of SQLite. An entry is
*foreign* if it runs code of the user, and another environment is in force for it (`raft.core.environments`). A node stops
before a foreign entry, and can only get past it by copying the state of a member. So every state has the acknowledged
values, however far it lags. See docs/design/divergence.md#mixed-versions.
"""

from collections.abc import Callable
from typing import Final

from ....errors import ReplayMismatch
from ....raft.client.diagnosis import format_nodes
from ....raft.core.batch import Batch, Kind
from ....raft.core.environments import ANY, UNNAMED, Changes, Note, change_for, last_environment
from ....raft.core.messages import StateReport
from ....raft.core.roles import Leader
from ....raft.node.directory.opening import Opened
from ....raft.storage.audit import LastRun, applied_before
from ....types import FAR_NS, LogIndex, NodeId
from ....version_numbers import program_of
from ...fingerprint.environment import agree, describe_change, environment_of
from ..context import Context
from ..evidence.audit_keeper import AuditKeeper
from ..evidence.logged_environments import LoggedEnvironments
from ..repairing.repair import Need, Repair
from ..repairing.verdict import Claim
from .member_environments import MemberEnvironments

_DECLARE: Final = (
    "If your results do not depend on those versions, set --mixed-versions or Settings(mixed_versions=True) "
    "(docs/guide/upgrade.md#a-node-executes-no-new-commands)"
)
_COPY: Final = (
    "Stop all programs that write and restart this node, or restart all nodes together with the same versions"
)
_CATCH_UP: Final = (
    "Its machine has no snapshots, so restart this node with the versions of those voters. When it has caught up, stop "
    "all programs that write, and upgrade again"
)


class Environments:
    """Stops the applier before foreign entries, and decides how the node gets past them.

    The node *waits* if it does not expect to get past such an entry. It then still votes, but it refuses calls, so it
    hands over, is not ready, and lets no further host be stopped.

    own_report: returns what this node tells the members.
    ask_members: exchanges reports with the connected members.
    why_waiting: the refusal while the node waits, and otherwise None.
    """

    def __init__(
        self,
        context: Context,
        opened: Opened,
        audit: AuditKeeper,
        repair: Repair,
        own_report: Callable[[], StateReport],
        ask_members: Callable[[], None],
    ) -> None:
        self._context, self._raft, self._local = context, context.raft, context.local
        self._audit, self._repair = audit, repair
        self._own_report, self._ask_members = own_report, ask_members
        self._logged: Final = LoggedEnvironments(context, audit)
        self._members: Final = MemberEnvironments(context, self._logged, own_report)
        self._own: Final = environment_of(context.program)
        runs_commands = self._own != UNNAMED and not context.local.runs_once(context.settings)
        self._is_enabled: Final = runs_commands and not context.settings.mixed_versions
        self._run: Final = LastRun(opened.incarnation, context.raft.log.last_index, context.boot_id)
        self._applied_before: Final = applied_before(opened.audit.stored.last_run, self._run, None)
        self._foreign_limit = self._applied_before
        """The last entry that an earlier process with another environment may have executed."""
        self._next: Batch | None = None
        """The batch before which the applier has stopped, or None."""
        self._has_new_entry = False
        self._overdue_ns = FAR_NS
        """When the node begins to wait before an old entry, unless a copy of a member's state is on its way."""
        self._accepted_index: LogIndex = 0
        """The node may execute the foreign entries up to this one, because an operator accepts that and no copy came."""
        self._has_no_data: Final = self._local.is_in_memory or (
            self._local.is_dry_run and not self._local.passed_index
        )
        """Whether the state is built anew for this process alone. Without snapshots, it then executes all old commands."""
        self._cleared_for: Changes | None = None
        """While the log has no other changes than these, further commands need no decision."""
        self.why_waiting: str | None = None
        self._why_outnumbered: Final = (
            "it executes no new commands, because other voters have another Python or SQLite, which may compute other "
            f"values. {_COPY if self._local.takes_snapshots or self._local.is_in_memory else _CATCH_UP}. {_DECLARE}"
        )
        if self._is_enabled:
            context.applier.admits = self._admits
            saved = opened.audit.stored.history or opened.origin.label
            self.suggest_unnamed(0 if saved is None else saved.program)
        if runs_commands:
            context.engine.note_environment(self._own if self._is_enabled else ANY)

    # -- what the log says

    def suggest_unnamed(self, program: int) -> None:
        """Assume that this program has executed the commands whose environment is unnamed, unless another is known."""
        if self._is_enabled:
            self._audit.unnamed_environment = self._audit.unnamed_environment or environment_of(program)

    @property
    def last_foreign_index(self) -> LogIndex:
        """The last entry of the log that this node may not execute, or 0 if there is none."""
        return self._logged.last_foreign_to(self._own) if self._is_enabled else 0

    # -- events

    def link_up(self, peer: NodeId) -> None:
        if self._is_enabled:
            self._members.reports.pop(peer, None)
            self._ask_members()
            self._review()

    def received(self, peer: NodeId, report: StateReport) -> None:
        if self._is_enabled:
            self._members.reports[peer] = report
            self.suggest_unnamed(report.unnamed_environment)
            self._review()

    def restored(self) -> None:
        """Forget where the applier stood, because the state was replaced, possibly by an earlier one."""
        self._cleared_for = None
        if self._next is not None:
            self._continue()

    def tick(self) -> None:
        """Repeat the exchange of reports while somebody depends on it, because a report may get lost."""
        if not self._is_enabled:
            return
        self._review()
        is_changing = isinstance(role := self._raft.role, Leader) and role.quorum_check is not None
        is_mixed = any(environment_of(each.program) != self._own for each in self._members.connected.values())
        if self._next is not None or is_changing or is_mixed or self._members.unreported:
            self._ask_members()

    def _review(self) -> None:
        self._members.review_choice(is_stranded=self.why_waiting is not None and not self._can_copy)
        self._members.review_originals()
        if self._next is not None:
            self._review_stop(self._next)
            self._context.applier.wake()

    @property
    def foreign_limit(self) -> LogIndex | None:
        """The last foreign entry whose effect this node may ever have had, or None if the node does not track that."""
        return max(self._foreign_limit, self._reached_index) if self._is_enabled else None

    @property
    def _reached_index(self) -> LogIndex:
        progress = self._context.progress
        return max(progress.applied_index, progress.former_index, self._local.passed_index)

    async def record_stop(self) -> None:
        """Tell the next start how far this process has come. Later entries in its log have not run at this node."""
        if self._is_enabled:
            limit = max(self._applied_before, self._reached_index)
            self._audit.last_run = LastRun(self._run.incarnation, limit, self._run.boot_id, has_stopped=True)
            await self._audit.record_run()

    # -- the applier

    def _admits(self, batch: Batch) -> bool:
        """Return whether the applier may begin this batch. Otherwise it is woken later."""
        changes = self._logged.changes
        if changes is self._cleared_for:
            return True
        # The answer is remembered, because a node that has led since its start takes all entries for old ones again
        # when it first hears another leader.
        self._has_new_entry = self._has_new_entry or not self._context.engine.is_old(batch)
        runs_user_code = self._runs_user_code(batch)
        if runs_user_code:
            self._review_unnamed()
        if runs_user_code and not self._may_execute(batch):
            if self._next is None:
                self._next = batch
                self._context.clock.call_soon(lambda: self._context.guard(self.tick))
            return False
        if runs_user_code and self._logged.of(batch) == self._own:
            # Another environment could only have passed this batch with a copy, from which this start would have begun.
            self._foreign_limit = min(self._foreign_limit, batch.first_index - 1)
        if self._next is not None:
            self._continue()
        last = last_environment(changes)
        if last and agree(last, self._own) and changes[-1].note_index <= batch.first_index:
            self._cleared_for = changes
        return True

    def _runs_user_code(self, batch: Batch) -> bool:
        """Whether this batch has commands or a migration that the state lacks, or lets something expire."""
        local, time = self._local, self._local.time
        if batch.kind == Kind.ENTRIES:
            return batch.last_index > local.passed_index
        reached = max(program_of(time.version), local.passed_version)
        new_versions = range(reached + 1, program_of(batch.machine_version) + 1)
        # A machine in memory may also convert its state in `use_version`.
        may_convert = local.is_in_memory and reached > 0
        if new_versions and (may_convert or any(each in new_versions for each in local.migration_versions)):
            return True
        deadline_ns = time.next_deadline()
        return deadline_ns is not None and deadline_ns <= time.age_at(batch)

    def _review_unnamed(self) -> None:
        """Take the environment of a leader with release 0.19.0 for the unnamed one, because it executes every command."""
        raft = self._raft
        is_term_unnamed = raft.log.last_term == raft.current_term and not last_environment(
            self._logged.changes
        )
        if is_term_unnamed and (leader := self._members.reports.get(raft.leader_id or 0)) is not None:
            self._audit.unnamed_environment = environment_of(leader.program)

    def _may_execute(self, batch: Batch) -> bool:
        raft, change = self._raft, change_for(self._logged.changes, batch.first_index)
        if change.note_index > raft.commit_index:
            return False  # A takeover covers this batch, and may or may not get committed.
        if not change.environment and raft.leader_id in self._members.unreported:
            return False  # A new member learns from that report which environment is the unnamed one.
        must_replay = self._has_no_data and not self._context.allows_checkpoints
        is_allowed = batch.last_index <= self._accepted_index or (must_replay and not self._is_outnumbered)
        return is_allowed or agree(self._logged.of(batch), self._own)

    @property
    def _is_outnumbered(self) -> bool:
        """Whether the node has reached new entries of another environment, so that a copy would not help for long."""
        return self._has_new_entry and not agree(self._logged.in_force, self._own)

    @property
    def foreign(self) -> Batch | None:
        """The foreign batch before which the applier has stopped, or None."""
        batch = self._next
        return None if batch is None or agree(self._logged.of(batch), self._own) else batch

    @property
    def is_delayed(self) -> bool:
        """Whether the applier has stopped before a batch, and the node still expects to get past it."""
        return self._next is not None and self.why_waiting is None

    @property
    def _can_copy(self) -> bool:
        return self._context.allows_checkpoints and bool(self._raft.link_peers)

    def need(self) -> Need | None:
        """Return the need for the state of a member that has the effect of the foreign batch, or None."""
        if (batch := self.foreign) is None or self._is_outnumbered or not self._can_copy:
            return None
        claim = Claim("unconfirmed", reached_index=batch.last_index)
        return Need(
            claim, was_served=False, needs_copy=False, is_routine=True, kept_index=batch.first_index - 1
        )

    def _continue(self) -> None:
        self._next, self._overdue_ns = None, FAR_NS
        self._wait(None)

    def _wait(self, why: str | None) -> None:
        """Refuse calls for this reason, or end the refusal if it is None."""
        if why == self.why_waiting:
            return
        if self._local.halt_reason in (None, self.why_waiting):
            self._local.halt_reason = why
        self.why_waiting = why
        self._context.applier.review_release()
        self._ask_members()

    # -- a foreign entry

    def _review_stop(self, batch: Batch) -> None:
        """Decide whether the node goes on seeking a state, takes the foreign entries over, waits, or stops."""
        context, repair = self._context, self._repair
        if self.foreign is None or context.progress.is_restoring:
            return
        is_passed = any(each.applied_index >= batch.last_index for each in self._members.connected.values())
        self._overdue_ns = min(self._overdue_ns, context.after_timeouts(2))
        if repair.is_running or (is_passed and self._can_copy and not repair.rounds.failed):
            self._overdue_ns = context.after_timeouts(2)
        is_overdue = context.clock.now_ns() >= self._overdue_ns or not self._raft.link_peers
        last_command_index = min(self.last_foreign_index, self._raft.log.summary.last_user_index)
        needed_index = max(batch.last_index, last_command_index)
        is_accepted = is_overdue and context.settings.accept_replay >= needed_index
        if is_accepted and is_passed:
            # The member's values stay the acknowledged ones, so this replay is checked like that of an edited program.
            self._accepted_index = self.last_foreign_index
        elif is_accepted or self._is_unexecuted(batch):
            self._take_over(batch)
        elif not self._raft.link_peers and self._raft.configuration.is_voter(self._raft.id):
            context.fail(ReplayMismatch(f"{self._explain(batch)}. {_DECLARE}", self.last_foreign_index))
        if self._is_outnumbered:
            self._wait(self._why_outnumbered)
        elif is_overdue and self._raft.link_peers:
            self._wait(self._refusal(batch))
        elif self.why_waiting == self._why_outnumbered:
            self._wait(None)

    def _is_unexecuted(self, batch: Batch) -> bool:
        """Whether no member has executed this batch, and none could, so that no caller has seen its effect.

        Nodes that stop together under writes often have such a batch at the end of their logs.
        """
        reports, environment = self._members.connected, self._logged.of(batch)
        has_all = all(member.id in reports for member in self._raft.link_peers)
        if not has_all or self._raft.log.may_have_reached_former_member(batch):
            return False
        return all(
            not agree(environment_of(each.program), environment)
            and each.foreign_limit is not None
            and each.foreign_limit < batch.first_index
            for each in (self._own_report(), *reports.values())
        )

    def _take_over(self, batch: Batch) -> None:
        """If this node leads, extend the environment in force back to this batch."""
        raft, in_force = self._raft, self._logged.in_force
        is_pending = change_for(self._logged.changes, batch.first_index).note_index > raft.commit_index
        if raft.role_name == "leader" and not is_pending and in_force != self._logged.of(batch):
            self._context.engine.keep_time(Note(in_force, batch.first_index).encode())

    def _explain(self, batch: Batch) -> str:
        change = describe_change(self._logged.of(batch), self._own)
        return f"it may give entry {batch.first_index:,} another effect. {change}"

    def _refusal(self, batch: Batch) -> str:
        """Return why the node waits before an old entry, and the remedies."""
        absent = [each.id for each in self._raft.link_peers if each.id not in self._raft.state.linked]
        if not self._local.takes_snapshots:
            cause = "its machine has no snapshots. Add `snapshot` and `restore`"
        elif self._repair.rounds.failed:
            cause = f"the copy has failed ({self._repair.rounds.failure}). Remove that cause"
        elif absent:
            nodes = format_nodes(absent)
            cause = f"{nodes} {'is' if len(absent) == 1 else 'are'} not connected. Start {nodes}"
        else:
            cause = "no member can supply one. Start a node that has executed the entry"
        return (
            f"this node does not go on, because {self._explain(batch)}. It needs the state of a member, but {cause}, "
            "or start the nodes with their former versions, or accept other values by starting all nodes with "
            f"`--accept-replay {self.last_foreign_index}`. {_DECLARE}"
        )
