"""Tests of voters that become learners (section 6, and thesis 4.2.2 for the leader)."""

import pytest

from totora.offline.restoring import _single_member
from totora.raft.core import effects as fx
from totora.raft.core.configuration import Wanted
from totora.raft.core.messages import TimeoutNow
from totora.raft.core.roles import Follower
from totora.trace.spec.specification import Specification

from .changes import ask, wanted
from .cluster import Cluster


def elected_cluster(size=3, joiners=0):
    """Node 1 leads, and the specification checks each step."""
    c = Cluster(size, is_founded=True, joiners=joiners, record=Specification(range(1, size + 1)).check)
    c.elect(1)
    c.advance(300)
    return c


def learner(id):
    return Wanted(id, voter=False)


def refusals(c):
    return [effect.why for effect in c.found(1, fx.ChangeRefused)]


def test_6_demoted_voter_gets_the_log_and_has_no_vote():
    c = elected_cluster()
    ask(c, [learner(3)])
    c.deliver(lambda _: not c.nodes[1].configuration.voters_old)
    assert c.nodes[1].configuration.voters_old == {1, 2, 3}, "the change begins with joint consensus"
    c.advance(300)
    assert len(c.found(1, fx.Changed)) == 1
    assert (c.nodes[3].configuration.voters, c.nodes[3].is_removed) == ({1, 2}, False)
    c.crash(2)
    committed = c.nodes[1].commit_index
    c.propose(1, b"x")
    c.deliver()
    assert (c.payloads(3), c.nodes[1].commit_index) == ([b"x"], committed)


def test_6_demoted_leader_transfers_and_stays_a_learner():
    c = elected_cluster()
    ask(c, [learner(1)])
    c.deliver()
    assert len(c.found(1, fx.Changed)) == 1
    assert c.leaders() in ([2], [3])
    c.propose(c.leaders()[0], b"x")
    c.advance(3_000)
    assert (c.payloads(1), c.nodes[1].configuration.voters) == ([b"x"], {2, 3})
    term = c.nodes[1].current_term
    c.crash(2)
    c.crash(3)
    c.advance(5_000)
    assert isinstance(c.nodes[1].role, Follower), "it starts no election"
    assert c.nodes[1].current_term == term


def test_6_demoted_leader_steps_down_if_its_transfer_fails():
    c = elected_cluster()
    ask(c, [learner(1)])
    while not c.found(1, fx.Changed):
        c.deliver(lambda e: not isinstance(e.message, TimeoutNow))
    for _ in range(22):
        c.drop(lambda e: isinstance(e.message, TimeoutNow))
        c.deliver()
        c.advance(50, deliver=False)
    assert isinstance(c.nodes[1].role, Follower)


def test_6_new_leader_completes_demotion():
    c = elected_cluster(4)
    ask(c, [learner(4)])
    c.deliver(lambda _: not c.nodes[2].configuration.voters_old)
    c.crash(1)
    c.messages.clear()
    leader = c.until_leader(within_ms=20_000)
    c.advance(2_000)
    configuration = c.nodes[leader].configuration
    assert (configuration.voters, configuration.is_changing) == ({1, 2, 3}, False)
    assert configuration.demoted == {4}


def test_demotion_needs_a_majority_of_the_remaining_voters():
    c = elected_cluster()
    c.crash(3)
    ask(c, [learner(2)])
    c.advance(1_500)
    assert "node 3 does not answer, and without it the voters 1, 3 could commit nothing" in refusals(c)[0]
    assert c.nodes[1].configuration.version == 0


@pytest.mark.parametrize(
    ("add", "remove", "why"),
    [
        ([learner(1), learner(2), learner(3)], [], "a cluster needs a voter: add another one first"),
        ([learner(1)], [2, 3], "a cluster needs a voter: add another one first"),
        (
            [learner(1), wanted(4)],
            [],
            "a change that demotes a voter cannot add one: give node 4 its vote first",
        ),
    ],
)
def test_invalid_demotion_is_refused(add, remove, why):
    c = elected_cluster()
    ask(c, add, remove)
    assert refusals(c) == [why]


@pytest.mark.parametrize(
    ("add", "remove", "demoted", "removed"),
    [
        ([Wanted(3, "other", 3, voter=False)], [], {3}, (3,)),
        ([Wanted(3)], [], set(), ()),
        ([], [3], set(), (3,)),
    ],
    ids=["move", "promotion", "removal"],
)
def test_member_counts_as_demoted_until_it_is_promoted_or_removed(add, remove, demoted, removed):
    c = elected_cluster()
    ask(c, [learner(3)])
    c.advance(300)
    ask(c, add, remove, number=2)
    c.advance(300)
    assert len(c.found(1, fx.Changed)) == 2
    assert (c.nodes[1].configuration.demoted, c.nodes[1].configuration.removed) == (demoted, removed)


def test_restored_cluster_lists_a_demoted_member_once_as_removed():
    c = elected_cluster()
    ask(c, [learner(3)])
    c.advance(300)
    saved = c.nodes[1].configuration
    assert _single_member(saved, saved.member(1), bytes(16)).removed == (2, 3)
