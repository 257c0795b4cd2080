"""Tests of snapshots that a client requests at a node.

Each request gets one outcome, whichever other snapshots are being taken.
"""

from tests.raft.session.cluster import MS, Cluster, Host
from totora.errors import NodeStopped, Overloaded, RaftError, SnapshotFailed
from totora.raft.core import effects as fx
from totora.raft.core.summary import Snapshot
from totora.raft.session.pending import PENDING_MAX as PENDING_SNAPSHOTS_MAX


class SnapshotHarness:
    """A node that takes requested snapshots, and the outcomes of the requests."""

    def __init__(self) -> None:
        self.cluster = Cluster()
        self.cluster.elect(1)
        self.cluster.advance(150)
        self.host: Host = self.cluster.hosts[1]
        self.due: list[fx.SnapshotDue] = []
        self.outcomes: list[Snapshot | RaftError] = []
        self.compacted: list[int] = []
        vars(self.host).update(take_snapshot=self.due.append, compact=self.compacted.append)

    def ask(self, timeout_ms: int = 5_000) -> None:
        deadline_ns = self.cluster.clock.now + timeout_ms * MS
        self.host.engine.snapshot(deadline_ns, self.outcomes.append)

    def append(self) -> None:
        self.cluster.append(1, b"entry")
        self.cluster.settle()

    def take(self, at: fx.SnapshotDue) -> Snapshot:
        snapshot = Snapshot(at.index, at.term, 100, b"%d" % at.index)
        self.host.engine.snapshotted(snapshot, 0)
        return snapshot


def test_request_returns_snapshot() -> None:
    """If nothing was committed since then, a second request immediately gets the same snapshot."""
    taking = SnapshotHarness()
    taking.ask()
    (at,) = taking.due
    assert at.index == taking.host.engine.raft.commit_index
    assert taking.outcomes == []
    snapshot = taking.take(at)
    assert taking.outcomes == [snapshot]
    taking.ask()
    assert (taking.outcomes, taking.due) == ([snapshot, snapshot], [at])


def test_earlier_snapshot_does_not_satisfy_request() -> None:
    """If the request arrives while an older snapshot is being taken, the node takes another one for all waiting requests."""
    taking = SnapshotHarness()
    taking.ask()
    taking.append()
    taking.ask()
    taking.ask()
    first = taking.take(taking.due[0])
    assert taking.outcomes == [first]
    assert taking.due[-1].index == taking.host.engine.raft.commit_index > first.last_included_index
    second = taking.take(taking.due[-1])
    assert taking.outcomes == [first, second, second]
    assert taking.compacted == [first.last_included_index]


def test_failure_reason_is_reported() -> None:
    """The snapshot could not be written, it took too long, the node stopped, or there were too many requests."""
    taking = SnapshotHarness()
    taking.ask()
    taking.host.engine.snapshot_failed("the disk is full")
    taking.ask(timeout_ms=10)
    assert taking.host.engine.deadline() <= taking.cluster.clock.now + 10 * MS
    taking.cluster.advance(20)
    for _ in range(PENDING_SNAPSHOTS_MAX + 1):
        taking.ask()
    taking.host.engine.stop(None)
    kinds = [type(outcome) for outcome in taking.outcomes]
    assert kinds == [SnapshotFailed, SnapshotFailed, Overloaded] + PENDING_SNAPSHOTS_MAX * [NodeStopped]
    assert "the disk is full" in str(taking.outcomes[0])
    assert "in time" in str(taking.outcomes[1])


def test_no_snapshot_without_commits() -> None:
    taking = SnapshotHarness()
    engine = Cluster().engine(1)
    engine.snapshot(1, taking.outcomes.append)
    assert isinstance(taking.outcomes[0], SnapshotFailed)
