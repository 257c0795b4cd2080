"""Bugs in how a node runs a state machine that keeps its data on disk."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from tests.mutants.bug import Bug, Mistake
from totora.raft.state.replica.opening import _FilesBesideData
from totora.raft.state.stored.applier import StoredApplier
from totora.raft.state.stored.results import StoredGate
from totora.raft.state.stored.state import StoredState
from totora.sim.workloads.stored import NEEDED, ONCE, RECALLED

__all__ = ["BUGS"]


def _bug(name: str, breaks: str, mistake: Mistake, violates: Sequence[str], test: str) -> Bug:
    return Bug(name, breaks, "design/stored-machines.md", [mistake], violates, [test], workload="stored")


BUGS: Final = (
    _bug(
        "data_compared_with_the_snapshot_index",
        "A start compares the data with the index that the machine had stored, not with that of the snapshot.",
        (
            _FilesBesideData._needs_snapshot,
            "self._data.is_older(self.snapshots.parts(snapshot))",
            "self._data._data.opened_index < snapshot.last_included_index",
        ),
        [NEEDED],
        "test_start_keeps_data_whose_snapshot_ends_with_other_entries",
    ),
    _bug(
        "data_ahead_of_the_log",
        "A stored machine gets only entries that are on the disk of its own node.",
        (StoredApplier._usable_index, "min(commit_index, durable_index)", "commit_index"),
        ["node N does not start, although its disk is undamaged"],
        "test_machine_waits_for_the_disk_of_its_node",
    ),
    _bug(
        "data_of_a_former_cluster_accepted",
        "Data whose index is no command of the log is refused.",
        (
            StoredState.find_start,
            "index <= saved_index or _batch_at(store, index).kind != Kind.ENTRIES",
            "False",
        ),
        ["Restored State"],
        "test_later_data_beside_a_restored_backup_is_refused",
    ),
    _bug(
        "stored_result_not_recalled",
        "A request that is repeated after a restart gets the result that the machine has stored.",
        (StoredGate._may_recall, "self._data.recalls_results", "False"),
        [RECALLED],
        "test_repeated_request_gets_the_stored_results",
    ),
    _bug(
        "cut_batch_executed_again",
        "If the data has a part of a batch, the machine gets only the rest.",
        (StoredApplier._decode, "max(batch.first_index, self._data.passed_index + 1)", "batch.first_index"),
        [ONCE],
        "test_crash_within_a_batch_repeats_no_command",
    ),
)
