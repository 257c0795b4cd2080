"""Random runs notice wrong derived values, cross the size limits, and check the actions of operators."""

import copy
from collections import Counter

import msgspec
import pytest

from tests.mutants import seeded_bug
from totora import Settings
from totora.raft.core.log import TAIL_BYTES_MAX
from totora.raft.core.summary import LogSummary
from totora.raft.session.engine import Engine
from totora.raft.storage import wal
from totora.sim.faults import Fault
from totora.sim.simulation import WORKLOADS, Plan, Simulation
from totora.sim.thresholds import SIZES_BYTES, SmallThresholds
from totora.sim.workloads import kv as kv_workload

# A run that ends at a violation leaves coroutines that are never awaited.
pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited:RuntimeWarning"),
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]

S = 1_000_000_000


def simulation(*kinds, workload="kv", record=None):
    """A short run with small segments, in which these faults begin after the first election."""
    plan = Plan(seed=0, seconds=6, faults=kinds, size=3, transport="tcp", workload=workload)
    made = Simulation(plan, faults=[Fault(kind, 3 * S, 3 * S, 1) for kind in kinds], record=record)
    kept = {name: getattr(made.world.settings, name) for name in ("execute_on", "command_timeout_s")}
    made.world.settings = Settings(segment_bytes=4096, snapshot_bytes=1024, **kept)
    return made


@pytest.mark.parametrize(
    ("field", "value", "broken"),
    [
        ("first_index", 99, "Footer"),
        ("runs", [], "Footer"),
        ("sparse", [(1, 1)], "Footer"),
        ("largest_batch_bytes", 1, "Footer"),
        ("commit_index", 99, "Stored Commit Index"),
    ],
)
def test_wrong_footer(monkeypatch, field, value, broken):
    encode = wal.encode_footer
    monkeypatch.setattr(
        wal, "encode_footer", lambda it: encode(msgspec.structs.replace(it, **{field: value}))
    )
    assert simulation().run().broken == broken


@pytest.mark.parametrize(("segment_bytes", "where"), [(4096, "in a footer"), (1 << 16, "in a snapshot")])
def test_wrong_stored_summary(monkeypatch, segment_bytes, where):
    encode = LogSummary.encode

    def wrong(summary):
        summary = copy.copy(summary)
        summary.log_bytes += 1
        return encode(summary)

    monkeypatch.setattr(LogSummary, "encode", wrong)
    made = simulation()
    made.world.settings = Settings(segment_bytes=segment_bytes, snapshot_bytes=1024)
    assert f"has wrong log_bytes {where}" in made.run().violation


def test_summary_that_keeps_truncated_batches(monkeypatch):
    truncate = LogSummary.truncate_after

    def wrong(summary, index):
        log_bytes = summary.log_bytes
        truncate(summary, index)
        summary.log_bytes = log_bytes

    monkeypatch.setattr(LogSummary, "truncate_after", wrong)
    assert simulation("depose").run().broken == "Log Summary"


def test_failed_write_that_counts_as_done():
    made = simulation(workload="log")
    made.world.settings = Settings(segment_bytes=1 << 16)
    made.world.loop.call_at_ns(3 * S, lambda: made.world.hosts[1].fail_next("pwrite"))
    with seeded_bug("failed_sync_tried_again"):
        assert made.run().broken == "Record Offset"


def test_stop_without_a_mark(monkeypatch):
    monkeypatch.setattr(wal.WriteAheadLog, "close", wal.WriteAheadLog._release)
    assert simulation().run().broken == "Clean Stop"


def test_late_timer(monkeypatch):
    monkeypatch.setattr(Engine, "deadline", lambda engine: engine.raft.deadline() + 10 * S)
    assert simulation(workload="log").run().broken == "Deadline"


@pytest.mark.parametrize("workload", WORKLOADS)
def test_operator_actions(workload):
    made = simulation("snapshot", "restore", "recover", "move", workload=workload)
    report = made.run()
    assert report.violation is None
    assert made.injector.copies.keys() == {"restore", "recover"}
    assert report.injected["move"] == 1


@pytest.mark.parametrize("kind", ["restore", "recover"])
def test_new_cluster_with_another_state(monkeypatch, kind):
    monkeypatch.setattr(kv_workload.Machine, "restore", lambda machine, parts: list(parts))
    made = simulation(kind)
    made.world.settings = Settings(segment_bytes=4096, snapshot_bytes=256)
    monkeypatch.setattr(made.workload, "check", lambda log, hosts: None)
    assert made.run().broken == "Restored State"


def test_reported_divergence():
    made = simulation(workload="log")
    made.world.hosts[2]._log("error", "diverged", {"node": 2})
    assert made.run().broken == "Equal Replicas"


def test_deposed_leaders_truncate():
    records = []
    assert simulation("depose", record=records.append).run().violation is None
    writes = [record.wrote for record in records if getattr(record, "wrote", None)]
    assert any(write.truncate_after is not None for write in writes)


def test_seeds_choose_thresholds():
    chosen = Counter(SmallThresholds(seed=seed).threshold(1 << 20) for seed in range(100))
    assert chosen.keys() == {1 << 20, *SIZES_BYTES}
    assert Settings().threshold(TAIL_BYTES_MAX) == TAIL_BYTES_MAX
