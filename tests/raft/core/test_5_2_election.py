"""Tests of leader election (section 5.2): RequestVote RPC, followers, candidates and new leaders (Figure 2)."""

import pytest

from tests.machinery.sizes import sized
from totora.config import Settings
from totora.errors import ProtocolError
from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core.configuration import Configuration, Member
from totora.raft.core.effects import HardState
from totora.raft.core.messages import (
    AppendEntries,
    PreVoteAccepted,
    PreVoteRejected,
    RequestPreVote,
    RequestVote,
    VoteAccepted,
    VoteRejected,
)

from .cluster import MS, Cluster, chosen, sent, terms

SETTINGS = Settings()


def candidate(size: int = 3, *, id: int = 1) -> Cluster:
    """Return a cluster in which server `id` is a candidate in term 1.

    Its own vote is durable, and its requests are in `messages`.
    """
    c = Cluster(size)
    c.tick(id)
    c.drop()
    for peer in c.nodes:
        if peer != id and c.role(id) != "candidate":
            c.receive(id, peer, PreVoteAccepted(1, None))
    assert c.role(id) == "candidate"
    return c


# -- followers


def test_5_2_follower_is_idle_before_election_timeout() -> None:
    """Followers are passive: an early Tick has no effects and does not change the deadline."""
    c = Cluster()
    deadline = c.nodes[1].deadline()
    c.now = deadline - 1
    assert c.step(1, ev.Tick()) == []
    assert c.nodes[1].deadline() == deadline


def test_5_2_follower_campaigns_after_election_timeout() -> None:
    """Figure 2, followers, second rule. An election begins with the pre-vote."""
    c = Cluster()
    assert {to for to, _ in sent(c.tick(1))} == {2, 3}
    assert c.role(1) == "pre-candidate"


def test_5_2_heartbeat_resets_election_timer() -> None:
    """The leader sends heartbeats every 100 ms for ten seconds, and no term rises. The timer restarts at each heartbeat."""
    c = Cluster()
    c.elect(1)
    c.advance(10_000)
    assert {node.current_term for node in c.nodes.values()} == {1}
    c.receive(2, 1, AppendEntries(1, 1, 0, 0, 0, 500))
    assert c.nodes[2].deadline() >= c.now + SETTINGS.election_min_ns


def test_5_2_giving_a_vote_restarts_the_election_timer() -> None:
    """Figure 2, followers: 'or granting vote to candidate'."""
    c = Cluster()
    c.now = c.nodes[1].deadline() - 1
    c.receive(1, 2, RequestVote(1, 2, 0, 0))
    assert c.nodes[1].deadline() >= c.now + SETTINGS.election_min_ns


def test_5_2_refusing_a_vote_does_not_restart_the_election_timer() -> None:
    """The server has already voted. The request of another candidate does not change its election deadline."""
    c = Cluster()
    c.receive(1, 2, RequestVote(1, 2, 0, 0))
    deadline = c.nodes[1].deadline()
    c.now = deadline - 1
    assert sent(c.receive(1, 3, RequestVote(1, 3, 0, 0))) == [(3, VoteRejected(1, None))]
    assert c.nodes[1].deadline() == deadline


def test_5_2_election_timeouts_are_random_within_their_bounds() -> None:
    """The first deadlines of many servers are between the two settings and are spread over the whole range."""
    seeds = range(sized(small=250, large=1_000))
    deadlines = sorted(Cluster(seed=seed, absent=(2, 3)).nodes[1].deadline() for seed in seeds)
    low, high = SETTINGS.election_min_ns, SETTINGS.election_max_ns
    assert low <= deadlines[0] < low + 20 * MS
    assert high - 20 * MS < deadlines[-1] < high


def test_5_2_non_voter_never_campaigns() -> None:
    """The election timeout of a learner ends, and the learner keeps waiting. A lost link does not start an election either."""
    c = Cluster(3)
    members = tuple(Member(id, "host", id) for id in (1, 2, 3))
    for disk in c.disks.values():
        disk.configuration = Configuration(members, frozenset({1, 2}))
    for id in (1, 2, 3):
        c.crash(id)
        c.restart(id)
    c.drop()
    assert c.tick(3) == []
    assert c.nodes[3].deadline() > c.now
    c.elect(1)
    deadline = c.nodes[3].deadline()
    assert c.step(3, ev.LinkLost(1)) == []
    assert (c.role(3), c.nodes[3].deadline()) == ("follower", deadline)


# -- candidates


def test_5_2_candidate_increments_term_and_requests_votes() -> None:
    """Figure 2, candidates, first rule: increment the term, vote for itself, reset the election timer, send
    RequestVote to all others.
    """
    c = Cluster(5, logs={id: [1, 1, 2] for id in range(1, 6)})
    c.tick(1)
    c.drop()
    assert c.receive(1, 2, PreVoteAccepted(3, None)) == []
    effects = c.receive(1, 3, PreVoteAccepted(3, None))
    assert chosen(effects, fx.Persist)[0].hard_state == HardState(3, 1)
    assert sent(effects) == [(peer, RequestVote(3, 1, 3, 2)) for peer in (2, 3, 4, 5)]
    assert SETTINGS.election_min_ns <= c.nodes[1].deadline() - c.now <= SETTINGS.election_max_ns


def test_5_2_candidate_with_votes_of_a_majority_leads() -> None:
    """Figure 2, candidates, second rule: in a cluster of five the third vote is decisive, not the second."""
    c = candidate(5)
    c.receive(1, 2, VoteAccepted(1, None))
    assert c.role(1) == "candidate"
    effects = c.receive(1, 3, VoteAccepted(1, None))
    assert chosen(effects, fx.RoleChanged) == [fx.RoleChanged("leader", 1, 1)]


def test_5_2_even_cluster_needs_more_than_half() -> None:
    """Two of four votes are no majority. Otherwise each half could elect a leader."""
    c = Cluster(4)
    c.tick(1)
    c.drop()
    c.receive(1, 2, PreVoteAccepted(1, None))
    assert c.role(1) == "pre-candidate"
    c.receive(1, 3, PreVoteAccepted(1, None))
    c.receive(1, 2, VoteAccepted(1, None))
    assert c.role(1) == "candidate"
    c.receive(1, 3, VoteAccepted(1, None))
    assert c.role(1) == "leader"


def test_5_2_candidate_follows_new_leader() -> None:
    """Figure 2, candidates, third rule: the elected leader sends an AppendEntries of the same term."""
    c = candidate()
    c.receive(1, 2, AppendEntries(1, 2, 0, 0, 0, 1))
    assert (c.role(1), c.nodes[1].leader_id, c.nodes[1].hard_state) == (
        "follower",
        2,
        HardState(1, 1),
    )


def test_5_2_candidate_retries_after_timeout() -> None:
    """Figure 2, candidates, fourth rule: there is no response.

    After an election timeout the candidate requests votes for the next term.
    """
    c = candidate()
    c.drop()
    assert sent(c.tick(1)) == [(peer, RequestPreVote(2, 1, 0, 0)) for peer in (2, 3)]
    assert (c.role(1), c.nodes[1].current_term) == ("pre-candidate", 1)
    c.receive(1, 3, PreVoteAccepted(2, None))
    assert (c.role(1), c.nodes[1].hard_state) == ("candidate", HardState(2, 1))


def test_5_2_split_vote_is_retried_early() -> None:
    """Both peers voted for another candidate, so this one cannot win. It starts another election after tens of milliseconds."""
    c = candidate()
    deadline = c.nodes[1].deadline()
    c.receive(1, 2, VoteRejected(1, None))
    assert c.nodes[1].deadline() == deadline
    c.receive(1, 3, VoteRejected(1, None))
    assert SETTINGS.failover_delay_ns <= c.nodes[1].deadline() - c.now <= 2 * SETTINGS.failover_delay_ns


def test_5_2_rejection_by_all_reachable_voters_is_split_vote() -> None:
    """The link to server 3 is down and server 2 refuses, so no other response can arrive."""
    c = candidate()
    c.step(1, ev.LinkLost(3))
    c.receive(1, 2, VoteRejected(1, None))
    assert c.nodes[1].deadline() - c.now <= 2 * SETTINGS.failover_delay_ns


@pytest.mark.parametrize("refused_first", [True, False])
def test_5_2_tie_between_candidates_is_broken(refused_first: bool) -> None:
    """Servers 2 and 3 split the votes.

    Server 2 retries soon, server 3 after an election timeout, so they do not split the votes again.
    """
    for id, goes_first in ((2, True), (3, False)):
        c, rival = candidate(id=id), 5 - id
        refusals: list[ev.Event] = [ev.Received(peer, VoteRejected(1, None)) for peer in (1, rival)]
        asked = ev.Received(rival, RequestVote(1, rival, 0, 0))
        for event in [*refusals, asked] if refused_first else [asked, *refusals]:
            c.step(id, event)
        waits_ns = c.nodes[id].deadline() - c.now
        assert (waits_ns <= 2 * SETTINGS.failover_delay_ns) == goes_first
        assert (waits_ns >= SETTINGS.election_min_ns) != goes_first


def test_5_2_candidate_with_the_newer_log_goes_first() -> None:
    """The order does not depend on the ids: a candidate with an older log could not win all votes."""
    c = candidate()
    c.receive(1, 2, RequestVote(1, 2, 5, 1))
    c.receive(1, 2, VoteRejected(1, None))
    c.receive(1, 3, VoteRejected(1, None))
    assert c.nodes[1].deadline() - c.now >= SETTINGS.election_min_ns


def all_candidates(size: int, seed: int) -> Cluster:
    """Return a cluster whose servers all start an election at the same time, before they receive a request."""
    c = Cluster(size, seed=seed, settings=Settings(election_max_s=1.001))
    c.advance(1_001, deliver=False)
    assert {node.role_name for node in c.nodes.values()} == {"pre-candidate"}
    return c


def test_5_2_split_votes_are_resolved() -> None:
    """All servers start an election at the same time, and each votes for itself.

    There is a leader within one election timeout.
    """
    for seed in range(20):
        c = all_candidates(5, seed)
        c.deliver(lambda e: isinstance(e.message, RequestPreVote | PreVoteAccepted | PreVoteRejected))
        assert [node.hard_state for node in c.nodes.values()] == [HardState(1, id) for id in c.nodes]
        c.deliver()
        c.until_leader(within_ms=900)


def test_5_2_vote_request_is_resent_after_reconnect() -> None:
    """The request was lost with its connection. The candidate sends it again on the new connection."""
    c = candidate()
    c.disconnect(1, 2)
    c.step(1, ev.LinkUp(2, b"2" * 16))
    assert [e.message for e in c.in_flight(RequestVote, to=2)] == [RequestVote(1, 1, 0, 0)]


def test_5_2_cluster_of_one_elects_itself() -> None:
    """Its own vote is a majority as soon as it is on disk."""
    c = Cluster(1)
    c.hold(1)
    c.tick(1)
    assert c.role(1) == "candidate"
    c.release(1)
    assert c.role(1) == "leader"


def test_5_2_votes_are_requested_after_own_vote_is_durable() -> None:
    """The candidate's disk is slow.

    It sends no RequestVote, because a crash could make it request votes for the same term again.
    """
    c = Cluster()
    c.hold(1)
    c.tick(1)
    c.drop()
    c.receive(1, 2, PreVoteAccepted(1, None))
    assert c.in_flight(RequestVote) == []
    c.release(1)
    assert len(c.in_flight(RequestVote)) == 2


def test_5_2_candidates_own_vote_counts_once_durable() -> None:
    """The votes of one peer and of the candidate are a majority of three, but only when the candidate's own vote is on disk."""
    c = Cluster()
    c.hold(1)
    c.tick(1)
    c.receive(1, 2, PreVoteAccepted(1, None))
    c.receive(1, 2, VoteAccepted(1, None))
    assert c.role(1) == "candidate"
    c.release(1)
    assert c.role(1) == "leader"


def test_5_2_durable_vote_of_an_earlier_term_does_not_count() -> None:
    """The disk is so slow that the candidate begins a second election before its first vote is on disk."""
    c = Cluster()
    c.hold(1)
    for term in 1, 2:
        c.tick(1)
        c.receive(1, 2, PreVoteAccepted(term, None))
    c.receive(1, 2, VoteAccepted(2, None))
    c.write(1)
    assert c.role(1) == "candidate"
    c.release(1)
    assert c.role(1) == "leader"


# -- RequestVote RPC, receiver implementation


def test_5_2_receiver_1_stale_term_gets_no_vote() -> None:
    """Reply false if term < currentTerm."""
    c = Cluster(hard_states={1: HardState(5)})
    assert sent(c.receive(1, 2, RequestVote(4, 2, 9, 4))) == [(2, VoteRejected(5, None))]
    assert c.nodes[1].hard_state == HardState(5, None)


def test_5_2_receiver_2_vote_is_durable_before_response() -> None:
    """If votedFor is null and the log is up to date, grant the vote. The response waits for the write of the vote."""
    c = Cluster()
    effects = c.receive(1, 2, RequestVote(1, 2, 0, 0))
    (write,) = chosen(effects, fx.Persist)
    assert write.hard_state == HardState(1, 2)
    assert chosen(effects, fx.Send) == [fx.Send(2, VoteAccepted(1, None), write.token)]


def test_5_2_receiver_2_one_vote_per_term() -> None:
    """Votes are first-come-first-served: server 2 gets the vote and server 3 does not. In the next term server 3 can get it."""
    c = Cluster()
    c.receive(1, 2, RequestVote(1, 2, 0, 0))
    assert sent(c.receive(1, 3, RequestVote(1, 3, 0, 0))) == [(3, VoteRejected(1, None))]
    assert sent(c.receive(1, 3, RequestVote(2, 3, 0, 0))) == [(3, VoteAccepted(2, None))]


def test_5_2_receiver_2_same_candidate_gets_the_same_vote_again() -> None:
    """If votedFor is candidateId, the server repeats the lost response without another write."""
    c = Cluster()
    c.receive(1, 2, RequestVote(1, 2, 0, 0))
    assert c.receive(1, 2, RequestVote(1, 2, 0, 0)) == [fx.Send(2, VoteAccepted(1, None), None)]


def test_5_2_receiver_2_candidate_rejects_rivals_in_its_term() -> None:
    """The candidate has voted for itself."""
    c = candidate()
    assert sent(c.receive(1, 3, RequestVote(1, 3, 9, 1))) == [(3, VoteRejected(1, None))]


def test_5_2_granting_vote_ends_campaign() -> None:
    """A pre-candidate of term 1 that has not voted grants its vote to server 2.

    Then it waits for server 2, like any other voter.
    """
    c = Cluster(hard_states={1: HardState(1), 2: HardState(1), 3: HardState(1)})
    c.tick(1)
    c.receive(1, 2, RequestVote(1, 2, 0, 0))
    assert c.role(1) == "follower"
    assert c.nodes[1].deadline() >= c.now + SETTINGS.election_min_ns


def test_5_2_vote_request_with_wrong_sender_is_an_error() -> None:
    """Server 2 requests a vote for server 3. The vote would be recorded for one server and counted by the other."""
    c = Cluster()
    with pytest.raises(ProtocolError, match="node 3"):
        c.receive(1, 2, RequestVote(1, 3, 0, 0))
    with pytest.raises(ProtocolError, match="node 3"):
        c.receive(1, 2, RequestPreVote(1, 3, 0, 0))
    assert c.nodes[1].hard_state == HardState()


def test_crash_before_vote_persisted() -> None:
    """After a crash before the vote was persisted, another candidate may get the vote, because no response was sent.

    If a response was sent, the vote was on disk: after the restart the server refuses the second candidate of the term.
    """
    c = Cluster()
    c.hold(1)
    c.receive(1, 2, RequestVote(1, 2, 0, 0))
    assert c.in_flight(VoteAccepted) == []
    c.crash(1)
    c.restart(1)
    c.drop()
    c.receive(1, 3, RequestVote(1, 3, 0, 0))
    assert [e.to for e in c.in_flight(VoteAccepted)] == [3]
    c.crash(1)
    c.restart(1)
    c.drop()
    c.receive(1, 2, RequestVote(1, 2, 0, 0))
    assert c.in_flight(VoteAccepted) == []
    assert [e.message for e in c.in_flight(VoteRejected)] == [VoteRejected(1, None)]


def test_duplicate_vote_response() -> None:
    """The response of one voter arrives three times. It counts as one vote of five."""
    c = candidate(5)
    for _ in range(3):
        c.receive(1, 2, VoteAccepted(1, None))
    assert c.role(1) == "candidate"
    c.receive(1, 3, VoteAccepted(1, None))
    assert c.role(1) == "leader"


def test_5_2_non_voter_votes_are_ignored() -> None:
    """The responses come from ids that are not in the configuration."""
    c = candidate(5)
    for stranger in (7, 8, 9):
        c.receive(1, stranger, VoteAccepted(1, None))
    assert c.role(1) == "candidate"


def test_5_2_at_most_one_leader_per_term() -> None:
    """Election Safety: four candidates of one term, with requests and responses in any order.

    The test cluster checks every step.
    """
    for seed in range(50):
        c = all_candidates(4, seed)
        c.deliver(lambda e: isinstance(e.message, RequestPreVote | PreVoteAccepted | PreVoteRejected))
        while c.messages:
            c.random.shuffle(c.messages)
            c.hand_over(c.messages.pop())
        assert len(c.leaders()) <= 1


# -- a new leader


def test_5_2_new_leader_sends_initial_heartbeats() -> None:
    """Figure 2, leaders, first rule: upon election, send AppendEntries to each server.

    Here these messages contain the first entry.
    """
    c = candidate()
    effects = c.receive(1, 2, VoteAccepted(1, None))
    calls = [(to, m) for to, m in sent(effects) if isinstance(m, AppendEntries)]
    assert [to for to, _ in calls] == [2, 3]
    assert all((m.term, m.leader_id, m.prev_log_index) == (1, 1, 0) for _, m in calls)
    assert all(send.after is None for send in chosen(effects, fx.Send)), (
        "it need not wait for the leader's disk"
    )


def test_5_2_leader_repeats_heartbeats_during_idle_periods() -> None:
    """Figure 2, leaders, first rule: send a heartbeat to each follower at every interval, so that no election timer ends."""
    c = Cluster()
    c.elect(1)
    c.drop()
    for _ in range(5):
        start = c.now
        effects = c.tick(1)
        assert c.now - start <= SETTINGS.heartbeat_ns
        beats = [(to, m) for to, m in sent(effects) if isinstance(m, AppendEntries) and not m.batches]
        assert [to for to, _ in beats] == [2, 3]
        c.deliver()


def test_5_2_next_index_starts_after_last_entry() -> None:
    """Figure 2, volatile state on leaders: at every election next_index is the last log index + 1, and match_index is 0."""
    c = Cluster(logs={1: [1, 1, 2], 2: [1, 1, 2], 3: [1]})
    c.partition([1, 2], [3])
    for wait_ns in (0, SETTINGS.election_min_ns):
        last_index = c.nodes[1].log.last_index
        c.now = max(c.now + wait_ns, c.nodes[1].deadline())
        c.step(1, ev.Tick())
        c.deliver(lambda e: not isinstance(e.message, AppendEntries))
        progress = c.leader(1).progress
        assert {peer: (p.next_index, p.match_index) for peer, p in progress.items()} == {
            2: (last_index + 1, 0),
            3: (last_index + 1, 0),
        }
        c.deliver()
        assert c.leader(1).progress[2].match_index == last_index + 1
        c.receive(1, 2, VoteRejected(c.nodes[1].current_term + 5, None))
    assert terms(c.log(1)) == [1, 1, 2, 3, 9]


def test_partial_partition() -> None:
    """Servers 1 and 2 cannot reach each other, and both reach server 3. One stable leader is elected, and the terms stop
    rising.

    Without pre-vote, and without refusing votes while a leader is active, servers 1 and 2 depose each other forever
    (Cloudflare, 2020).
    """
    for seed in range(sized(small=2, large=10)):
        c = Cluster(seed=seed)
        c.elect(1)
        c.cut = {(1, 2), (2, 1)}
        c.advance(5_000)
        settled = {id: node.current_term for id, node in c.nodes.items()}
        (leader,) = c.leaders()
        c.advance(60_000)
        assert c.leaders() == [leader]
        assert {id: node.current_term for id, node in c.nodes.items()} == settled


def test_5_2_vote_is_refused_while_leader_is_active() -> None:
    """Thesis 4.2.3: a server that was disconnected requests a vote in a much higher term. Leader and followers ignore it."""
    c = Cluster()
    c.elect(1)
    for id in (1, 2):
        effects = c.receive(id, 3, RequestVote(9, 3, 99, 8))
        assert sent(effects) == [(3, VoteRejected(1, 1))]
        assert c.nodes[id].hard_state == HardState(1, 1)
    c.now += SETTINGS.election_min_ns
    assert sent(c.receive(2, 3, RequestVote(9, 3, 99, 8))) == [(3, VoteAccepted(9, None))]
