"""Tests of the active version of the state machine (docs/design/rules.md)."""

import pytest

from totora.config import Settings
from totora.errors import ConfigurationError
from totora.raft.core import effects as fx
from totora.raft.core.batch import Kind

from .changes import ask, in_force, upgraded, wanted
from .cluster import Cluster
from .snapshots import STEP_BYTES, fill, left_behind


def elected_cluster(*versions: int, joiners: int = 0) -> Cluster:
    """Return a new cluster that server 1 leads.

    The arguments are the versions of the servers' state machines, the joiners' last.
    """
    c = Cluster(len(versions) - joiners, joiners=joiners, machine_versions=dict(enumerate(versions, start=1)))
    c.elect(1)
    c.advance(150)
    return c


def test_initial_version_follows_connected_members() -> None:
    c = Cluster(3, machine_versions={1: 3, 2: 2, 3: 3}, absent=[3])
    c.elect(1)
    c.advance(150)
    assert in_force(c) == {2}
    c.propose(1, b"x")
    assert {batch.machine_version for batch in c.log(1)} == {2}


def test_version_activates_when_all_members_support_it() -> None:
    """The change takes one entry, and each batch from there on contains the new version."""
    c = elected_cluster(1, 1, 1)
    upgraded(c, 2, 3)
    assert in_force(c) == {1}
    upgraded(c, 1)
    assert in_force(c) == {2}
    c.propose(c.leaders()[0], b"x")
    c.advance(300)
    versions = [batch.machine_version for batch in c.log(1)]
    assert versions == sorted(versions)
    assert versions[-1] == 2
    raising = [batch.kind for batch in c.log(1) if batch.machine_version == 2][:-1]
    assert raising == [Kind.NOOP]


def test_unreachable_member_blocks_activation() -> None:
    """The version that a server reported before its link broke no longer counts."""
    c = elected_cluster(1, 1, 1)
    upgraded(c, 1, 2)
    c.elect(1)
    c.crash(2)
    upgraded(c, 3)
    assert in_force(c) == {1}
    c.machine_versions[2] = 1
    c.restart(2)
    c.advance(300)
    assert in_force(c) == {1}
    upgraded(c, 2)
    assert in_force(c) == {2}


def test_learner_blocks_activation() -> None:
    """A learner applies the same log."""
    c = elected_cluster(1, 1, 1, 1, joiners=1)
    ask(c, [wanted(4, voter=False)])
    c.advance(300)
    upgraded(c, 1, 2, 3)
    assert in_force(c) == {1}
    upgraded(c, 4)
    assert in_force(c) == {2}


def test_removing_last_old_member_activates_version() -> None:
    c = elected_cluster(1, 1, 1, 1)
    upgraded(c, 2, 3, 4)
    if c.leaders() == [1]:
        c.elect(2)
    leader = c.leaders()[0]
    ask(c, remove=[1], id=leader)
    c.advance(600)
    assert in_force(c) >= {2}
    assert c.nodes[leader].log.summary.settled_version == 2


def test_version_never_decreases() -> None:
    """It stays the same when a new leader reaches no server that supports it, and after a restart."""
    c = elected_cluster(2, 2, 2)
    c.crash(1)
    leader = c.until_leader(within_ms=2_000)
    c.advance(300)
    c.restart(1)
    c.advance(300)
    assert c.nodes[leader].machine_versions == {1: 2, 2: 2, 3: 2}
    assert {batch.machine_version for batch in c.log(leader)} == {2}


def test_uncommitted_activation_is_reverted() -> None:
    """Only the log of a deposed leader contained the entry that raised the version."""
    c = elected_cluster(1, 1, 1)
    for id in (2, 3, 1):
        c.crash(id)
        c.machine_versions[id] = 2
    for id in (1, 2, 3):
        c.restart(id)
    c.elect(1, quietly=True)
    assert c.nodes[1].log.summary.machine_version == 2
    assert c.nodes[1].log.summary.settled_version < 2
    c.drop()
    c.partition([1], [2, 3])
    c.disconnect(2, 3)
    c.elect(2)
    c.heal()
    c.connect(2, 1)
    assert c.nodes[2].log.summary.machine_version == 1
    c.advance(300)
    assert c.nodes[1].log.summary.machine_version == 1
    c.connect(2, 3)
    c.advance(300)
    assert in_force(c) == {2}


def test_old_member_rejects_newer_entries() -> None:
    """The server stops, its error contains the remedy, and its state does not change."""
    c = elected_cluster(2, 2, 2)
    c.crash(3)
    c.propose(1, b"x")
    c.deliver()
    c.machine_versions[3] = 1
    c.restart(3)
    before = list(c.log(3))
    with pytest.raises(
        ConfigurationError, match="version 2 of its state machine, this program knows version 1"
    ):
        c.advance(300)
    assert c.log(3) == before


def test_old_member_rejects_newer_snapshot() -> None:
    c = left_behind()
    c.advance(300)
    for snapshot, summary in c.files.items():
        c.files[snapshot] = later = summary.copy()
        later.machine_version = 2
    with pytest.raises(ConfigurationError, match="start the newer program"):
        c.fetch(3)
    assert not c.found(3, fx.Install)


@pytest.mark.parametrize(
    ("versions", "lacking"),
    [
        ((0, 1), []),
        ((0, 0, 1, 1), []),
        ((0, 0, 0), []),
        ((0, 0, 1), []),
        ((0, 1, 1), [1]),
        ((0, 0, 1, 1, 1), [1, 2]),
        ((0, 0, 0, 1, 1), []),
    ],
)
def test_voter_lacks_a_machine_if_a_majority_has_one(versions: tuple[int, ...], lacking: list[int]) -> None:
    c = elected_cluster(*versions)
    assert [id for id, node in c.nodes.items() if node.state.lacks_machine] == lacking


def test_leader_without_a_machine_offers_no_snapshot_to_followers_with_one() -> None:
    settings = Settings(snapshot_bytes=STEP_BYTES)
    c = Cluster(3, settings=settings, is_founded=True, machine_versions={2: 1, 3: 1})
    c.elect(1)
    c.deliver()
    c.crash(3)
    for _ in range(2):
        fill(c)
        c.take_snapshot(1)
    c.restart(3)
    c.advance(300)
    assert c.nodes[1].role.progress[3].phase == "snapshot"
    assert not c.found(3, fx.Fetch)
