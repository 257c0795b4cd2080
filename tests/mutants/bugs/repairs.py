"""Bugs in what follows a quarantine or a repair."""

from __future__ import annotations

from typing import Final

from tests.mutants.bug import Bug
from totora.raft.state.apply.applier import Applier
from totora.raft.state.apply.calls import Calls
from totora.raft.state.replica import restoring
from totora.raft.state.replica.audit_keeper import AuditKeeper
from totora.raft.storage.checkpoints import CheckpointFiles

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "query_answered_after_a_restore",
        "After a restore to a lower index, queries wait until the node has applied its former index.",
        "totora 0.3.0",
        [
            (Applier.suspend, "max(progress.former_index, progress.applied_index)", "0"),
            (Calls.state_replaced, "while self.ready:", "while False:"),
        ],
        violates=["no query is answered from the past"],
        tests=["test_queries_wait_until_a_repaired_node_has_caught_up"],
        workload="tally",
    ),
    Bug(
        "quarantine_only_in_checkpoint",
        "A restart keeps a quarantine.",
        "totora 0.3.0",
        [
            (restoring.with_audit, "quarantine = audit.quarantine", "quarantine = None"),
            (CheckpointFiles.overtaken_label, "in self.found():", "in ():"),
        ],
        violates=["Quarantine"],
        tests=[
            "test_quarantine_is_durable_without_a_checkpoint",
            "test_label_outlasts_the_log_of_its_checkpoint",
        ],
        workload="tally",
    ),
    Bug(
        "snapshot_rejected_only_in_memory",
        "The snapshot of a state that a repair has replaced is never used again.",
        "totora 0.3.0",
        [
            (restoring.with_audit, "rejected = audit.rejected", "rejected = ()"),
            (AuditKeeper.repaired, "self.discard_rejected()", "self.discard_rejected(); self.rejected = ()"),
        ],
        violates=["Repaired Backup"],
        tests=[
            "test_wrong_snapshot_stays_rejected_after_a_restart",
            "test_backup_replaces_a_rejected_snapshot",
        ],
        workload="tally",
    ),
)
