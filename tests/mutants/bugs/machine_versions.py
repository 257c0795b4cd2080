"""Bugs in the choice of the version of a state machine (docs/design/rules.md)."""

from typing import Final

from tests.mutants.bug import Bug
from totora.classes.node.apply.applier import ObjectsApplier
from totora.classes.node.replica.tentative_migration import TentativeMigration
from totora.classes.saving.saving import Saving
from totora.raft.core import proposals, reads, replication, versions
from totora.raft.core.raft import Raft
from totora.state.apply.migration import Migrator
from totora.state.node.upgrader import Upgrader

__all__ = ["BUGS"]

ONE: Final = "All programs in random runs have the same version."

BUGS: Final = (
    Bug(
        "version_without_the_learners",
        "A version of a state machine is used once all members support it, including learners.",
        "design/rules.md",
        [
            (
                versions.common_version,
                "for member in state.configuration.members",
                "for member in state.configuration.members if member.id in state.configuration.voters",
            )
        ],
        tests=["test_learner_blocks_activation"],
        unlikely=ONE,
    ),
    Bug(
        "version_forgotten_by_the_next_leader",
        "The version in use never decreases.",
        "design/rules.md",
        [
            (
                versions.final_version,
                "joined(state.log.summary.machine_version, known)",
                "known",
            )
        ],
        tests=["test_version_never_decreases"],
        unlikely=ONE,
    ),
    Bug(
        "version_of_who_is_gone_counted",
        "A member that is not connected counts with the version that it had.",
        "design/rules.md",
        [(Raft._dispatch, "state.machine_versions.pop(event.peer, None)", "pass")],
        tests=["test_unreachable_member_blocks_activation"],
        unlikely=ONE,
    ),
    Bug(
        "later_versions_taken",
        "A node refuses entries of a version that it does not support.",
        "design/rules.md",
        [
            (
                replication._check_batches,
                "require_known(batch.machine_version, known_version)",
                "pass",
            )
        ],
        tests=["test_old_member_rejects_newer_entries"],
        unlikely=ONE,
    ),
    Bug(
        "commands_of_a_later_version_carried_out",
        "Commands of a version that is not yet in use have no effect on any replica.",
        "design/rules.md",
        [(Migrator._know_version, "self._codec.of_version(version)", "self._codec")],
        tests=["test_premature_command_is_invalid_on_all_nodes"],
        unlikely=ONE,
    ),
    Bug(
        "hold_of_a_follower_ignored",
        "One member that holds upgrades holds the cluster.",
        "design/rules.md",
        [(versions.is_held, "member.id in state.holding", "state.id in state.holding")],
        tests=["test_held_release_waits_for_finalize"],
        unlikely=ONE,
    ),
    Bug(
        "rules_raised_during_a_hold",
        "A hold also keeps the rules.",
        "design/rules.md",
        [(versions.next_rules, "min(rules, state.log.summary.rules)", "rules")],
        tests=["test_hold_covers_the_rules"],
        unlikely=ONE,
    ),
    Bug(
        "version_raised_without_a_trial",
        "A version with migrations rises only after they have succeeded.",
        "design/rules.md",
        [(versions.next_version, " or must_prepare(state, version)", "")],
        tests=["test_failed_migration_changes_nothing"],
        unlikely=ONE,
    ),
    Bug(
        "version_raised_without_a_comparison",
        "A version rises only after all members have confirmed a comparison.",
        "design/divergence.md",
        [(versions.must_prepare, " or needs_comparison(state, version)", "")],
        tests=["test_silent_member_has_not_confirmed"],
        unlikely=ONE,
    ),
    Bug(
        "failed_migration_not_undone",
        "A failed attempt leaves the state as it was.",
        "design/rules.md",
        [
            (
                TentativeMigration._restore,
                "self._local.machine.restore(parts_of(self._files.parts(checkpoint)))",
                "pass",
            )
        ],
        tests=["test_failed_migration_changes_nothing"],
        unlikely=ONE,
    ),
    Bug(
        "commands_appended_during_a_trial",
        "The entry that raises the version follows the state of the trial.",
        "design/rules.md",
        [(proposals._append_proposal, " or (leader.upgrade is not None and not event.is_renewal)", "")],
        tests=["test_command_cannot_pass_between_a_trial_and_its_entry"],
        unlikely=ONE,
    ),
    Bug(
        "reads_confirmed_during_a_trial",
        "Reads wait for the outcome of an upgrade.",
        "design/rules.md",
        [(reads._is_upgraded, "state.commit_index >= leader.upgrade_index", "True")],
        tests=["test_first_call_after_a_restart_of_all_nodes_sees_the_migration"],
        unlikely=ONE,
    ),
    Bug(
        "trial_kept_without_a_commit",
        "The state of a trial is kept only if its entry is committed.",
        "design/rules.md",
        [(TentativeMigration.review, "self._restore(checkpoint)", "self._end()")],
        tests=["test_leader_is_lost_during_a_trial"],
        unlikely=ONE,
    ),
    Bug(
        "trial_saved_before_its_entry",
        "A migrated state is not saved under the previous version.",
        "design/rules.md",
        [(ObjectsApplier.is_between_batches.fget, " and self.migrator.tried is None", "")],
        tests=["test_state_of_a_trial_is_not_saved_under_the_previous_version"],
        unlikely=ONE,
    ),
    Bug(
        "failed_migration_not_in_snapshots",
        "A failure is still known when its entry is compacted.",
        "design/rules.md",
        [(Saving.restore, "headers.failed_migration", "None")],
        tests=["test_only_an_operator_repeats_a_failed_migration"],
        unlikely=ONE,
    ),
    Bug(
        "failed_migration_repeated_by_a_new_leader",
        "Only an operator repeats a failed attempt.",
        "design/rules.md",
        [
            (Upgrader._may_attempt, "if self._is_forbidden:", "if False:"),
            (Upgrader._wants_comparison.fget, " and not self._is_forbidden", ""),
        ],
        tests=["test_only_an_operator_repeats_a_failed_migration"],
        unlikely=ONE,
    ),
)
