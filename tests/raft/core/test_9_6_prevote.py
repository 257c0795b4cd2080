"""Tests of pre-vote (thesis 9.6): a server finds out whether it could win before it raises the term."""

from totora.raft.core import effects as fx
from totora.raft.core.effects import HardState
from totora.raft.core.messages import AppendEntries, PreVoteAccepted, PreVoteRejected, RequestPreVote

from .cluster import Cluster, chosen, sent


def test_9_6_pre_vote_does_not_increment_term() -> None:
    """The election timeout of a follower in term 3 ends. It requests pre-votes for term 4 and writes nothing to disk."""
    c = Cluster(logs={1: [1, 3], 2: [1, 3], 3: [1, 3]})
    effects = c.tick(1)
    assert sent(effects) == [(peer, RequestPreVote(4, 1, 2, 3)) for peer in (2, 3)]
    assert chosen(effects, fx.Persist) == []
    assert c.nodes[1].hard_state == HardState(3)


def test_9_6_majority_of_pre_votes_begins_the_election() -> None:
    """Its own pre-vote and one of two peers are enough. In a cluster of five, two pre-votes of the same peer are not."""
    c = Cluster(5)
    c.tick(1)
    for _ in range(3):
        c.receive(1, 2, PreVoteAccepted(1, None))
    assert c.role(1) == "pre-candidate"
    c.receive(1, 3, PreVoteAccepted(1, None))
    assert (c.role(1), c.nodes[1].current_term) == ("candidate", 1)


def test_9_6_pre_votes_about_another_term_do_not_count() -> None:
    """They are responses to an earlier request."""
    c = Cluster(hard_states={1: HardState(3)})
    c.tick(1)
    for term in (2, 3, 5):
        c.receive(1, 2, PreVoteAccepted(term, None))
    assert c.role(1) == "pre-candidate"


def test_9_6_late_pre_votes_are_ignored() -> None:
    """A candidate needs votes, not pre-votes."""
    c = Cluster(5)
    c.tick(1)
    for peer in (2, 3, 4, 5):
        c.receive(1, peer, PreVoteAccepted(1, None))
    assert c.role(1) == "candidate"


def test_9_6_granting_pre_votes_changes_no_state() -> None:
    """Two servers request pre-votes for the same term, and both get them. Term, vote and timers do not change."""
    c = Cluster()
    deadline = c.nodes[1].deadline()
    for peer in (2, 3):
        effects = c.receive(1, peer, RequestPreVote(1, peer, 0, 0))
        assert effects == [fx.Send(peer, PreVoteAccepted(1, None), None)]
    assert (c.nodes[1].hard_state, c.nodes[1].deadline()) == (HardState(), deadline)


def test_9_6_pre_vote_is_refused_for_outdated_log() -> None:
    """The vote would be refused too (5.4.1)."""
    c = Cluster(logs={1: [1, 2]})
    assert sent(c.receive(1, 2, RequestPreVote(9, 2, 1, 1))) == [(2, PreVoteRejected(2, None, 9))]


def test_9_6_pre_vote_is_refused_for_stale_term() -> None:
    """The response contains the current term, which the sender does not know."""
    c = Cluster(hard_states={1: HardState(7)})
    assert sent(c.receive(1, 2, RequestPreVote(7, 2, 0, 0))) == [(2, PreVoteRejected(7, None, 7))]


def test_9_6_pre_vote_is_refused_while_leader_is_active() -> None:
    """The leader and its followers refuse.

    They grant the pre-vote when the leader has been silent for the minimum election timeout.
    """
    c = Cluster()
    c.elect(1)
    for id in (1, 2):
        assert sent(c.receive(id, 3, RequestPreVote(2, 3, 9, 9))) == [(3, PreVoteRejected(1, 1, 2))]
    c.now += c.settings.election_min_ns - 1
    assert sent(c.receive(2, 3, RequestPreVote(2, 3, 9, 9))) == [(3, PreVoteRejected(1, 1, 2))]
    c.now += 1
    assert sent(c.receive(2, 3, RequestPreVote(2, 3, 9, 9))) == [(3, PreVoteAccepted(2, 1))]


def test_9_6_pre_vote_request_is_not_leader_contact() -> None:
    """Repeated requests of a pre-candidate do not prevent another server from starting an election."""
    c = Cluster(absent=(1, 3))
    deadline = c.nodes[2].deadline()
    while c.now < deadline - 50_000_000:
        c.now += 50_000_000
        c.receive(2, 1, RequestPreVote(1, 1, 0, 0))
    assert c.nodes[2].deadline() == deadline
    c.tick(2)
    assert c.role(2) == "pre-candidate"


def test_9_6_rejoining_server_does_not_disrupt() -> None:
    """The server is alone for a minute and keeps its term. After it returns, the leader and the term are the same."""
    c = Cluster()
    c.elect(1)
    c.partition([1, 2], [3])
    c.advance(60_000)
    assert c.nodes[3].current_term == 1
    c.heal()
    c.advance(3_000)
    assert (c.leaders(), {node.current_term for node in c.nodes.values()}) == ([1], {1})


def test_9_6_pre_candidate_follows_active_leader() -> None:
    """The leader of the same term sends messages again."""
    c = Cluster()
    c.elect(1)
    c.now += c.settings.election_max_ns // 2
    c.tick(2)
    assert (c.role(2), c.nodes[2].leader_id) == ("pre-candidate", None)
    c.receive(2, 1, AppendEntries(1, 1, 0, 0, 0, 9))
    assert (c.role(2), c.nodes[2].leader_id) == ("follower", 1)


def test_9_6_pre_vote_is_resent_after_reconnect() -> None:
    """A pre-candidate repeats the request as soon as a new link is up."""
    c = Cluster()
    c.tick(1)
    c.disconnect(1, 2)
    c.connect(1, 2)
    assert [e.message for e in c.in_flight(RequestPreVote, to=2)] == [RequestPreVote(1, 1, 0, 0)]


def test_prevote_deadlock() -> None:
    """Two of three servers remain: one with the longer log and the lower term, one with the shorter log and the higher term.

    The first is refused because of its term, the second because of its log. The first must adopt the higher term from the
    refusal, and a pre-vote request must not count as a message from a leader. Otherwise they refuse each other forever
    (etcd#8501, openraft#1796).
    """
    for seed in range(20):
        c = Cluster(
            seed=seed,
            logs={1: [1, 1, 2], 2: [1], 3: []},
            hard_states={1: HardState(2), 2: HardState(8), 3: HardState(2)},
        )
        c.crash(3)
        assert c.until_leader(within_ms=6_000) == 1
        assert c.nodes[1].current_term >= 9
