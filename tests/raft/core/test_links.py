"""Tests of broken links. They start an election early, but do not depose a leader that is alive (docs/design/failover.md)."""

import pytest

from totora.config import Settings
from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core.election import hears_leader
from totora.raft.core.messages import (
    AppendAccepted,
    AppendEntries,
    AppendRejected,
    InstallSnapshot,
    PreVoteAccepted,
    PreVoteRejected,
    RequestPreVote,
    RequestVote,
    VoteRejected,
)
from totora.raft.core.roles import PreCandidate
from totora.raft.core.summary import Snapshot

from .cluster import MS, Cluster, entry, sent, store_id

SETTINGS = Settings()
DELAY_NS = SETTINGS.failover_delay_ns
SNAPSHOT = Snapshot(9, 1, 1_000, b"file")


def elected_cluster() -> Cluster:
    """Return a cluster of three that server 1 leads. All servers have just received a heartbeat."""
    c = Cluster(is_founded=True)
    c.elect(1)
    c.advance(150)
    return c


@pytest.mark.parametrize("seed", range(20))
def test_dead_leader_is_replaced_in_milliseconds(seed: int) -> None:
    """The kernel resets the connections of a killed process, so the followers do not wait for an election timeout."""
    c = Cluster(5, seed=seed)
    c.elect(1)
    c.advance(150)
    start = c.now
    c.crash(1)
    c.until_leader(within_ms=500)
    assert c.now - start <= 200 * MS
    assert {c.nodes[id].current_term for id in c.nodes if id not in c.down} == {2}


def test_lost_leader_link_starts_early_pre_vote() -> None:
    """The delay is random, from 0 to 30 ms."""
    waits = []
    for seed in range(200):
        c = Cluster(seed=seed, is_founded=True)
        c.elect(1)
        c.step(2, ev.LinkLost(1))
        waits.append(c.nodes[2].deadline() - c.now)
        assert {to for to, m in sent(c.tick(2)) if isinstance(m, RequestPreVote)} == {1, 3}
    assert min(waits) >= 0
    assert max(waits) < DELAY_NS
    assert max(waits) - min(waits) > DELAY_NS * 0.9


def test_lost_follower_link_changes_nothing() -> None:
    """The cases are a link between followers and a link of the leader."""
    c = elected_cluster()
    deadline = c.nodes[2].deadline()
    assert c.step(2, ev.LinkLost(3)) == []
    assert c.nodes[2].deadline() == deadline
    assert c.step(1, ev.LinkLost(2)) == []
    assert c.leaders() == [1]


def test_connected_voter_refuses_early_pre_vote() -> None:
    """One link is reset while leader and voters are alive. The follower keeps requesting pre-votes, and all servers refuse."""
    c = elected_cluster()
    c.cut = {(1, 2), (2, 1)}
    c.disconnect(1, 2)
    c.advance(20_000)
    assert c.leaders() == [1]
    assert {node.current_term for node in c.nodes.values()} == {1}


def test_pre_vote_is_retried_while_link_is_down() -> None:
    """The interval is 30 to 60 ms, which leaves time for a response."""
    c = elected_cluster()
    c.cut = {(1, 2), (2, 1)}
    c.disconnect(1, 2)
    c.tick(2)
    for _ in range(5):
        start = c.now
        c.receive(2, 3, PreVoteRejected(1, 1, 2))
        c.tick(2)
        assert DELAY_NS <= c.now - start < 2 * DELAY_NS
        assert c.role(2) == "pre-candidate"


REMAINS = {
    "heartbeat": lambda term: AppendEntries(term, 1, 0, 0, 0, 9),
    "entries": lambda term: AppendEntries(term, 1, 1, 1, 0, 9, (entry(2, term, b"x"),)),
    "entries after a gap": lambda term: AppendEntries(term, 1, 7, 1, 0, 9, (entry(8, term, b"x"),)),
    "snapshot": lambda term: InstallSnapshot(term, 1, SNAPSHOT),
    "request for a vote": lambda term: RequestVote(term, 1, 9, 1),
}


@pytest.mark.parametrize("kind", REMAINS)
@pytest.mark.parametrize("is_later_term", [False, True])
@pytest.mark.parametrize("role", ["follower", "pre-candidate", "candidate"])
def test_remains_of_a_lost_link_are_no_sign_of_life(role: str, is_later_term: bool, kind: str) -> None:
    """The message of a dead server is read after its link is lost. This server still votes, and the election is not delayed."""
    c = elected_cluster()
    c.crash(1)
    if role != "follower":
        c.tick(2)
    if role == "candidate":
        c.receive(2, 3, PreVoteAccepted(2, None))
    assert c.role(2) == role
    term, deadline = c.nodes[2].current_term + is_later_term, c.nodes[2].deadline()
    c.receive(2, 1, REMAINS[kind](term))
    assert c.nodes[2].deadline() <= deadline
    assert not hears_leader(c.nodes[2].state)
    if is_later_term and kind != "request for a vote":
        assert c.nodes[2].deadline() - c.now <= DELAY_NS


def test_late_entries_do_not_interrupt_a_pre_vote() -> None:
    """Otherwise a node that hears the leader, but cannot reach it, would change its role with every heartbeat."""
    c = elected_cluster()
    c.propose(1, b"x")
    (late,) = c.in_flight(AppendEntries, to=2)
    c.crash(1)
    c.tick(2)
    c.receive(2, 1, late.message)
    assert (c.role(2), c.payloads(2)) == ("pre-candidate", [b"x"])


@pytest.mark.parametrize("response", [AppendAccepted(1, 1, 1, 0), AppendRejected(1, 1, 0, 0, 0, 0)])
def test_leader_without_links_steps_down_despite_responses(response: AppendAccepted | AppendRejected) -> None:
    """Heartbeats and their responses may still pass while the connections for entries are lost."""
    c = elected_cluster()
    for peer in 2, 3:
        c.step(1, ev.LinkLost(peer))
    for _ in range(25):
        c.receive(1, 2, response)
        c.advance(100, deliver=False)
    assert c.role(1) != "leader"


def test_leader_reconnect_cancels_early_election() -> None:
    """Before the pre-vote request, the election timeout restarts.

    After it, the server retries at the interval of any pre-candidate.
    """
    c = elected_cluster()
    c.step(2, ev.LinkLost(1))
    c.step(2, ev.LinkUp(1, store_id(1)))
    assert c.role(2) == "follower"
    assert c.nodes[2].deadline() - c.now >= c.settings.election_min_ns
    c.step(2, ev.LinkLost(1))
    c.tick(2)
    c.step(2, ev.LinkUp(1, store_id(1)))
    role = c.nodes[2].role
    assert isinstance(role, PreCandidate)
    assert not role.leader_lost
    c.tick(2)
    assert c.nodes[2].deadline() - c.now >= c.settings.election_min_ns


def test_other_reconnect_keeps_early_election() -> None:
    """Only the leader's link counts."""
    c = elected_cluster()
    c.step(2, ev.LinkLost(1))
    deadline = c.nodes[2].deadline()
    c.step(2, ev.LinkUp(3, store_id(3)))
    assert c.nodes[2].deadline() == deadline
    c.tick(2)
    c.step(2, ev.LinkUp(3, store_id(3)))
    role = c.nodes[2].role
    assert isinstance(role, PreCandidate)
    assert role.leader_lost


def test_higher_term_rejection_is_retried_early() -> None:
    """The follower lost its link to the leader, and a voter is in a later term.

    The follower adopts that term and retries without a timeout.
    """
    c = elected_cluster()
    c.step(2, ev.LinkLost(1))
    c.tick(2)
    c.receive(2, 3, PreVoteRejected(5, None, 2))
    assert c.nodes[2].current_term == 5
    assert c.nodes[2].deadline() - c.now <= DELAY_NS
    assert [m for _, m in sent(c.tick(2))] == [RequestPreVote(6, 2, 1, 1)] * 2


def test_split_vote_is_retried_soon() -> None:
    """Both remaining servers start at the same time and refuse each other. Another round of pre-votes follows within 60 ms."""
    c = Cluster(is_founded=True)
    c.tick(2)
    c.drop()
    c.receive(2, 3, PreVoteAccepted(1, None))
    assert c.role(2) == "candidate"
    c.step(2, ev.LinkLost(1))
    c.receive(2, 3, VoteRejected(1, None))
    assert DELAY_NS <= c.nodes[2].deadline() - c.now <= 2 * DELAY_NS
    c.tick(2)
    assert c.role(2) == "pre-candidate"


def test_late_rejections_are_ignored() -> None:
    """The refusals reach a follower and a candidate of a later term."""
    c = elected_cluster()
    deadline = c.nodes[2].deadline()
    assert c.receive(2, 3, VoteRejected(1, None)) == []
    assert c.nodes[2].deadline() == deadline


def test_replication_pauses_until_reconnect() -> None:
    """After LinkUp the leader finds out which entries the follower has, because messages in transit may be lost."""
    c = elected_cluster()
    c.propose(1, b"x")
    c.disconnect(1, 2)
    c.propose(1, b"y")
    assert c.in_flight(AppendEntries, to=2) == []
    c.connect(1, 2)
    assert c.leader(1).progress[2].phase != "stream"
    c.deliver()
    assert c.payloads(2) == [b"x", b"y"]
    assert c.leader(1).progress[2].phase == "stream"


def test_probing_resumes_after_reconnect() -> None:
    """The leader does not know whether the follower's log matches. It repeats the probe at the same index."""
    c = Cluster(logs={1: [1, 1, 2], 2: [1, 1, 2], 3: [1]})
    c.partition([1, 2], [3])
    c.elect(1)
    before = c.leader(1).progress[3].next_index
    c.heal()
    c.disconnect(1, 3)
    c.connect(1, 3)
    assert c.leader(1).progress[3].next_index == before
    (envelope,) = c.in_flight(AppendEntries, to=3)
    assert isinstance(envelope.message, AppendEntries)
    assert envelope.message.prev_log_index == before - 1
    c.deliver()
    assert c.log(3) == c.log(1)


def test_pre_candidate_reports_no_leader() -> None:
    """While it requests pre-votes, a server reports no leader."""
    c = elected_cluster()
    c.step(2, ev.LinkLost(1))
    assert c.nodes[2].leader_id == 1
    c.tick(2)
    assert c.found(2, fx.RoleChanged)[-1] == fx.RoleChanged("pre-candidate", 1, None)


# -- a start


def test_starting_server_campaigns_on_reaching_majority() -> None:
    """In a cluster of five, two more servers must be connected.

    Then the server waits as long as after a lost link, not for an election timeout.
    """
    c = Cluster(5, absent=(2, 3, 4, 5))
    assert c.nodes[1].deadline() >= SETTINGS.election_min_ns
    c.step(1, ev.LinkUp(2, store_id(2)))
    assert c.nodes[1].deadline() >= SETTINGS.election_min_ns
    c.step(1, ev.LinkUp(3, store_id(3)))
    assert c.nodes[1].deadline() - c.now <= DELAY_NS


def test_cluster_that_starts_has_a_leader_in_milliseconds() -> None:
    """All servers start at the same time, as after a power failure. A leader is elected within a tenth of an election timeout."""
    for size in (1, 2, 3, 5):
        for seed in range(20):
            c = Cluster(size, seed=seed)
            c.advance(SETTINGS.election_min_s * 200)
            assert len(c.leaders()) == 1, (size, seed)


def test_starting_server_does_not_disrupt_leader() -> None:
    """The other servers refuse the pre-vote. The server receives a heartbeat and follows, and no term rises."""
    c = Cluster()
    c.elect(1)
    term = c.nodes[1].current_term
    c.crash(3)
    c.restart(3)
    c.advance(3_000)
    assert c.leaders() == [1]
    assert {node.current_term for node in c.nodes.values()} == {term}


def test_vote_or_heartbeat_disables_startup_election() -> None:
    """A link that comes up later does not start an early election."""
    for message in (RequestVote(1, 2, 0, 0), AppendEntries(1, 2, 0, 0, 0, 0)):
        c = Cluster(absent=(2, 3))
        c.receive(1, 2, message)
        c.step(1, ev.LinkUp(2, store_id(2)))
        c.step(1, ev.LinkUp(3, store_id(3)))
        assert c.nodes[1].deadline() - c.now >= SETTINGS.election_min_ns
