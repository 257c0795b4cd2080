"""Tests of how the engine passes proposals to an executor, and takes them back."""

import pytest

from tests.raft.session.cluster import Cluster
from totora.raft.core.batch import Kind
from totora.raft.core.events import EffectsProposed, Proposed


class Executor:
    """Keeps the proposals, as if their commands were slow."""

    def __init__(self, cluster: Cluster) -> None:
        self.engine = cluster.engine(1)
        self.is_active, self.is_appending = True, False
        self.waiting: list[Proposed] = []

    def add(self, proposals: list[Proposed]) -> None:
        self.waiting += proposals

    def abandon(self) -> None:
        while self.waiting:
            self.engine.refuse(self.waiting.pop(0), "not_leader")

    def finish(self) -> None:
        state, proposals, self.waiting = self.engine.raft.state, self.waiting, []
        basis = state.current_term, state.log.summary.machine_version, state.log.summary.rules
        self.engine.append(EffectsProposed(basis, 0, [b"effects"], proposals))
        self.engine.flush()


@pytest.fixture
def cluster() -> Cluster:
    cluster = Cluster()
    cluster.elect(1)
    cluster.settle()
    return cluster


@pytest.fixture
def executor(cluster: Cluster) -> Executor:
    cluster.engine(1).executor = executor = Executor(cluster)
    return executor


def test_proposals_wait_until_the_executor_appends_them(cluster: Cluster, executor: Executor) -> None:
    asked = [
        cluster.append(1, b"own"),
        cluster.append(2, b"peer"),
        cluster.append(cluster.client(1), b"client"),
    ]
    last_index = executor.engine.raft.log.last_index
    cluster.settle()
    assert (len(executor.waiting), executor.engine.raft.log.last_index) == (3, last_index)
    executor.finish()
    cluster.settle()
    assert all(each.acknowledged for each in asked)
    assert [batch.kind for batch in cluster.hosts[2].log()[-4:]] == [Kind.EFFECTS, *[Kind.ENTRIES] * 3]
    cluster.check_outcomes()


def test_inactive_executor_gets_nothing(cluster: Cluster, executor: Executor) -> None:
    executor.is_active = False
    asked = cluster.append(1, b"x")
    cluster.settle()
    assert (asked.acknowledged, executor.waiting) == (True, [])


def test_waiting_proposals_go_to_the_next_leader(cluster: Cluster, executor: Executor) -> None:
    asked = [cluster.append(1, b"own"), cluster.append(3, b"peer")]
    cluster.settle()
    assert len(executor.waiting) == 2
    cluster.engine(1).transfer(2, cluster.clock.now_ns() + 10**9, lambda outcome: None)
    cluster.advance(1_000)
    assert executor.waiting == []
    assert all(each.acknowledged for each in asked)
    cluster.check_outcomes()


def test_no_entry_for_the_time_comes_between_pieces(cluster: Cluster, executor: Executor) -> None:
    log = executor.engine.raft.log
    before = log.last_index
    for executor.is_appending, count in (True, 0), (False, 1):
        executor.engine.keep_time()
        assert log.last_index == before + count
