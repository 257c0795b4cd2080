"""`Upgrader`: finalizes a held release, and runs migrations before their version comes into force, while this node leads.

The core keeps the log still meanwhile (`core.upgrades`). See docs/design/rules.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from ...core.batch import HEADER_BYTES, Batch, join_payloads
from ...core.events import UpgradeBegun, UpgradeEnded
from ...core.messages import StateReport
from ...core.roles import Leader
from ...core.rules import Rule
from ...core.version_numbers import includes, program_of
from ...core.versions import (
    awaits_first_version,
    converts,
    final_rules,
    final_version,
    is_held,
    is_upgrade_due,
    needs_trial,
)
from ...errors import ConfigurationError, RaftError, Unavailable
from ...machines.migrations import MigrationFailed
from ...session.engine import Engine
from ...types import LogIndex, NodeId, Term, UpgradeStatus
from ...wire.texts import escaped
from .apply.notes import Note
from .execution.migration import LeaderMigration
from .replica.context import Context
from .replica.every_node.trial import Trial
from .replica.replica import Replica

if TYPE_CHECKING:
    from ...machines.objects import Objects

FAILURE_BYTES_MAX: Final = 1_000
"""The log keeps this much of the description of a failed migration."""

ATTEMPTS_MAX: Final = 3
"""A node tries a version this often by itself. Calls wait during an attempt, so interrupted ones must not go on for ever."""

_NOTE_BYTES: Final = HEADER_BYTES + len(join_payloads([b""])) + 32
"""The size of a batch with a note, without that description."""


class _Outcome(NamedTuple):
    """The entry that an attempt has appended. failure: None: it raises the version or the rules."""

    first_index: LogIndex
    term: Term
    failure: str | None


class _Poll(NamedTuple):
    """An operator's request while the members are asked about their states, at most until `deadline_ns`."""

    resolve: Callable[[UpgradeStatus | RaftError], None]
    force: bool
    deadline_ns: int


class Upgrader:
    """The upgrades of one node. replica: None: it has no state machine.

    programs: the fingerprints of the programs of the peers. disputed: see `Peers`.
    """

    def __init__(
        self,
        engine: Engine,
        replica: Replica | None,
        programs: Mapping[NodeId, int],
        log: Callable[..., None],
        do_members_agree: Callable[[], bool | None],
        disputed: Mapping[NodeId, int],
    ) -> None:
        self._do_members_agree, self._disputed = do_members_agree, disputed
        self._engine, self._replica, self._programs, self._log = engine, replica, programs, log
        self._trial: Trial | LeaderMigration | None = None
        self._attempts = Counter[int]()
        self._is_waiting = False
        self._resolve: Callable[[UpgradeStatus | RaftError], None] | None = None
        self._outcome: _Outcome | None = None
        self._poll: _Poll | None = None

    @property
    def is_trying(self) -> bool:
        return self._trial is not None

    @property
    def _failure(self) -> str | None:
        """The last attempt, if it has failed and this program has a version that is not in force."""
        if self._replica is None or not self._replica.context.applier.signature.has_objects:
            return None
        applier = self._replica.context.applier
        is_later = program_of(applier.signature.version) > program_of(applier.time.version)
        return cast("Objects", applier.machine).failed_migration if is_later else None

    def status(self) -> UpgradeStatus:
        raft = self._engine.raft
        summary, version = raft.log.summary, raft.machine_versions[raft.id]
        in_force = version and (program_of(summary.machine_version) or 1)
        return UpgradeStatus(
            version=version,
            version_in_force=in_force,
            rules=raft.rules,
            rules_in_force=summary.rules,
            held=is_held(raft.state),
            can_go_back=version > in_force or raft.rules > summary.rules,
            failed_migration=self._failure,
        )

    # -- the operator

    def finalize(self, resolve: Callable[[UpgradeStatus | RaftError], None], *, force: bool) -> None:
        """Put the version and the rules of all members in force.

        resolve: called once. It gets ConfigurationError, or Unavailable if a repetition may help.
        force: even if the members have different source code.
        """
        try:
            self._require_ready(force=force)
        except (ConfigurationError, Unavailable) as error:
            resolve(error)
            return
        state = self._engine.raft.state
        summary = state.log.summary
        if (final_version(state), final_rules(state)) == (summary.machine_version, summary.rules):
            resolve(self.status())
        elif self._replica is None:
            self._begin(resolve)
        else:
            context = self._replica.context
            self._poll = _Poll(resolve, force, context.clock.now_ns() + context.settings.election_max_ns)
            self._replica.auditor.poll()

    def _begin(self, resolve: Callable[[UpgradeStatus | RaftError], None]) -> None:
        self._resolve = resolve
        self._engine.upgrade(UpgradeBegun())
        self.review()

    def _review_poll(self, replica: Replica, poll: _Poll) -> None:
        """The new release may be the cause of a difference, and going back the remedy. So none may be known."""
        reports = replica.auditor.polled()
        if None in reports.values() and replica.context.clock.now_ns() < poll.deadline_ns:
            return
        self._poll = None
        try:
            self._require_ready(force=poll.force)
            _require_agreement(reports)
        except (ConfigurationError, Unavailable) as error:
            poll.resolve(error)
        else:
            self._begin(poll.resolve)

    def _require_ready(self, *, force: bool) -> None:
        raft = self._engine.raft
        leader = raft.role
        if not isinstance(leader, Leader) or leader.is_leaving:
            raise Unavailable(f"node {raft.id} does not lead")
        is_settled = raft.commit_index >= max(leader.first_index, leader.upgrade_index)
        if self._resolve or self._poll or self._trial or leader.upgrade or not is_settled:
            raise Unavailable("an election or an upgrade is in progress")
        if not self._is_fit:
            raise Unavailable(f"the state of node {raft.id}, which leads, is in doubt")
        self._require_same_release(force=force)

    def _require_same_release(self, *, force: bool) -> None:
        raft = self._engine.raft
        ids = sorted(member.id for member in raft.configuration.members)
        for id in ids:
            if id not in raft.machine_versions:
                raise Unavailable(f"node {id} cannot be reached: start it, or remove it from the cluster")
            if id in self._disputed:
                raise ConfigurationError(
                    f"node {id} has other commands in version {self._disputed[id]} than node {raft.id}: "
                    "start the same release on all members first"
                )
        for what, known in ("version", raft.machine_versions), ("rules", raft.rules_known):
            if len({known[id] for id in ids}) > 1:
                listed = ", ".join(f"node {id} knows {what} {known[id]}" for id in ids)
                raise ConfigurationError(f"{listed}: start the new release on all members first")
        if force or self._replica is None or not needs_trial(raft.state, final_version(raft.state)):
            return
        # A success here says nothing about another migration.
        program = self._replica.context.program
        for id in ids:
            if self._programs.get(id, program) != program:
                raise ConfigurationError(
                    f"node {id} has other source code than node {raft.id}: start the same release on all members "
                    "first, or use --force if their migrations are the same"
                )

    def _answer(self) -> None:
        """Answer the operator when the outcome is executed here, or cannot be expected any more."""
        raft, outcome = self._engine.raft, self._outcome
        if outcome is None or (raft.role_name, raft.current_term) != ("leader", outcome.term):
            self._respond(Unavailable("the upgrade was interrupted"))
        elif self._applied_index >= outcome.first_index:
            remedy = "nothing has changed: correct it, start that release on all members, and finalize again"
            failure = outcome.failure
            self._respond(self.status() if failure is None else ConfigurationError(f"{failure}; {remedy}"))

    def _respond(self, answer: UpgradeStatus | RaftError) -> None:
        resolve, self._resolve, self._outcome = self._resolve, None, None
        if resolve is not None:
            resolve(answer)

    # -- the attempt

    @property
    def _applied_index(self) -> LogIndex:
        if self._replica is None:
            return self._engine.raft.commit_index
        return self._replica.context.applier.applied_index

    @property
    def _is_fit(self) -> bool:
        """Whether a migration on the state of this node says something about the other members."""
        if self._replica is None:
            return True
        auditor = self._replica.auditor
        is_replaced = auditor.is_wrong or auditor.repair.source is not None
        return not (is_replaced or self._replica.context.applier.is_unusable)

    def applied(self, _: LogIndex) -> None:
        """More entries are executed."""
        leader = self._engine.raft.role
        if self._resolve is not None or (isinstance(leader, Leader) and leader.upgrade is not None):
            self.review()

    def review(self) -> None:
        """Take the next step. Call this regularly, and after a commit while `is_trying`."""
        raft = self._engine.raft
        if self._poll is not None and self._replica is not None:
            self._review_poll(self._replica, self._poll)
            return
        if self._trial is not None:
            self._trial.review()
            if not self._trial.is_over:
                return
            self._trial = None
            if self._outcome is None:
                self._engine.upgrade(UpgradeEnded())
        leader = raft.role
        if isinstance(leader, Leader) and leader.upgrade is not None:
            self._prepare(leader.upgrade)
        elif self._resolve is not None:
            self._answer()
        elif (
            isinstance(leader, Leader)
            and is_upgrade_due(raft.state)
            and not self._is_forbidden
            and self._is_fit
        ):
            self._engine.upgrade(UpgradeBegun())

    def _is_wanted(self, batch: Batch) -> bool:
        raft = self._engine.raft
        leader = raft.role
        is_next = batch.first_index == raft.log.last_index + 1 or self._is_alone(batch)
        return isinstance(leader, Leader) and leader.upgrade is batch and is_next and not leader.is_leaving

    def _is_alone(self, batch: Batch) -> bool:
        """Whether this upgrade has migrations that only the leader runs. It does if it will execute the next commands alone."""
        state = self._engine.raft.state
        objects = None if self._replica is None else self._replica.context.applier.local.objects
        return (
            state.migrates_alone
            and objects is not None
            and objects.can_run_once(batch.machine_version)
            and batch.rules >= Rule.EFFECTS
            and needs_trial(state, batch.machine_version)
        )

    def _prepare(self, batch: Batch) -> None:
        self._outcome, state = None, self._engine.raft.state
        if not (self._is_wanted(batch) and self._is_fit):
            self._engine.upgrade(UpgradeEnded())
        elif self._replica is None or not needs_trial(state, batch.machine_version):
            # An entry may stop a converted class, and the plain one can return only before its version is in force.
            if self._applied_index >= batch.first_index - 1 or not converts(state, batch.machine_version):
                self._decide(batch, None, None)
        elif self._is_alone(batch):
            applier = self._replica.context.applier
            is_in_doubt = applier.is_restoring or applier.calls.is_held  # All members would get its errors.
            if (
                applier.applied_index >= batch.first_index - 1
                and not is_in_doubt
                and self._may_attempt(batch)
            ):
                self._migrate_alone(self._replica.context, batch)
        elif self._applied_index == batch.first_index - 1 and not self._is_waiting:
            self._is_waiting = True
            self._replica.context.applier.at(0, partial(self._try, self._replica, batch))

    def _try(self, replica: Replica, batch: Batch) -> None:
        self._is_waiting = False
        context = replica.context
        if not self._is_wanted(batch) or context.applier.applied_index != batch.first_index - 1:
            return
        if context.saver.is_busy and not self._is_forbidden:
            # Otherwise the applier and this object would wake each other without a pause.
            self._is_waiting = True
            context.clock.call_at(context.clock.now_ns() + context.settings.heartbeat_ns, self._stop_waiting)
        elif self._may_attempt(batch):
            self._trial = Trial(context, batch, partial(self._decide, batch), partial(self._is_wanted, batch))
            self._trial.start()

    @property
    def _is_forbidden(self) -> bool:
        """Only an operator repeats a failed attempt, or a test of a program."""
        is_test = self._replica is not None and self._replica.context.applier.local.is_trial
        return bool(self._failure) and self._resolve is None and not is_test

    def _may_attempt(self, batch: Batch) -> bool:
        """Count an attempt, or end the upgrade."""
        version, id = program_of(batch.machine_version), self._engine.raft.id
        if self._is_forbidden:
            self._engine.upgrade(UpgradeEnded())
        elif self._resolve is None and self._attempts[version] >= ATTEMPTS_MAX:
            what = f"the migrations to version {version} were interrupted {ATTEMPTS_MAX} times on node {id}"
            self._decide(batch, MigrationFailed(f"{what}, for example by elections"), None)
        else:
            self._attempts[version] += 1
            return True
        return False

    def _migrate_alone(self, context: Context, batch: Batch) -> None:
        objects, threads = context.applier.local.objects, context.threads
        assert objects is not None, "only objects have migrations"
        assert threads is not None, "the node executes commands alone"
        self._trial = LeaderMigration(
            context,
            objects,
            threads.new(),
            batch,
            lambda: self._is_wanted(batch) and self._is_fit,
            lambda error: self._decide(batch, error, None),
            partial(self._migrated, batch),
            self._do_members_agree,
        )
        self._trial.start()

    def _migrated(self, batch: Batch) -> None:
        self._outcome = _Outcome(self._engine.raft.log.last_index, batch.term, None)

    def _stop_waiting(self) -> None:
        self._is_waiting = False

    def _decide(self, batch: Batch, error: MigrationFailed | None, loss: str | None) -> bool:
        """Append the outcome. Returns whether the version has risen in the log. loss: see `Trial`."""
        log = self._engine.raft.log
        if loss is not None:
            self._log("warning", "migration_not_tried", version=program_of(batch.machine_version), cause=loss)
        if error is not None and self._replica is not None and self._must_stop(self._replica.context):
            self._replica.context.fail(error)
            return False
        before = log.last_index
        failure, note = (None, b"") if error is None else self._describe(error)
        self._engine.upgrade(UpgradeEnded(has_succeeded=error is None, note=note))
        has_risen = (
            includes(log.summary.machine_version, batch.machine_version) and log.summary.rules == batch.rules
        )
        is_appended = log.last_index > before and (has_risen or error is not None)
        self._outcome = _Outcome(log.last_index, batch.term, failure) if is_appended else None
        return is_appended and error is None

    def _must_stop(self, context: Context) -> bool:
        """Whether a failed migration stops the node: a new cluster has no previous version, and a test must notice it."""
        return awaits_first_version(context.raft.state) or context.applier.local.is_trial

    def _describe(self, error: MigrationFailed) -> tuple[str, bytes]:
        """The description of a failure, and a note with it that fits into a batch."""
        assert self._replica is not None, "only a state machine has migrations"
        context = self._replica.context
        room = max(1, min(FAILURE_BYTES_MAX, context.settings.batch_limit_bytes - _NOTE_BYTES))
        failure = escaped(error.what).encode()[:room].decode(errors="ignore")
        program = context.program if context.raft.log.summary.rules >= Rule.MARKS else 0
        return failure, Note(program=program, failed_migration=failure).encode(_NOTE_BYTES + room)

    def stop(self) -> None:
        """The node stops."""
        if self._poll is not None:
            self._resolve, self._poll = self._poll.resolve, None
        self._respond(Unavailable("the leader has stopped"))


def _require_agreement(reports: Mapping[NodeId, StateReport | None]) -> None:
    for id, report in sorted(reports.items()):
        if report is not None and report.diverged:
            raise ConfigurationError(
                f"finalizing cannot be undone, so first resolve the difference that node {id} reports: {report.diverged}"
            )
    for id, report in sorted(reports.items()):
        if report is None or not report.is_trusted:
            raise Unavailable(f"node {id} has not confirmed its state yet")
