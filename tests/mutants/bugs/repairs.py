"""Bugs in what follows a quarantine or a repair."""

from typing import Final

from tests.mutants.bug import Bug
from totora.raft.node.directory import restoring
from totora.raft.storage.checkpoints import CheckpointFiles
from totora.state.apply.applier import Applier
from totora.state.apply.calls import Calls
from totora.state.replica.catching_up import CatchUpLog
from totora.state.replica.evidence.audit_keeper import AuditKeeper

__all__ = ["BUGS"]


BUGS: Final = (
    Bug(
        "quarantined_node_compacts_its_log",
        "A node that may not send its snapshots keeps the log that another voter lacks.",
        "totora 0.8.0",
        [(CatchUpLog._limit, "if self._may_send()", "if True")],
        tests=["test_quarantined_and_lagging_node_can_commit"],
        unlikely="The third node must stay away.",
    ),
    Bug(
        "quarantined_node_fills_its_disk",
        "The log that is kept for another voter has a limit.",
        "docs/guide/divergence.md",
        [(CatchUpLog._measured, "kept_bytes > free_bytes - spare_bytes", "False")],
        tests=["test_log_for_a_lagging_node_has_a_limit"],
        unlikely="Random runs repair a node before its disk is full.",
    ),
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
