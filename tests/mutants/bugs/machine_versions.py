"""Bugs in the choice of the version of a state machine (docs/design/rules.md)."""

from __future__ import annotations

from typing import Final

from tests.mutants.bug import Bug
from totora.aio.server.apply.migration import Migrator
from totora.core import replication, versions
from totora.core.raft import Raft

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
                versions.next_version,
                "joined(state.log.summary.machine_version, common_version(state))",
                "common_version(state)",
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
)
