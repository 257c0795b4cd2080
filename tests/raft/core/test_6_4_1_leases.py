"""Tests of reads by a lease (thesis 6.4.1).

Voters that granted a lease do not vote, so the leader cannot return outdated data.
"""

from collections.abc import Iterable

import pytest

from totora.config import Settings
from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core.batch import Kind
from totora.raft.core.configuration import Change, Configuration, Wanted
from totora.raft.core.leases import LEASE_USED
from totora.raft.core.messages import (
    AppendAccepted,
    AppendEntries,
    AppendRejected,
    PreVoteAccepted,
    PreVoteRejected,
    RequestPreVote,
    RequestVote,
    TimeoutNow,
    VoteAccepted,
    VoteRejected,
)
from totora.raft.core.roles import LEASE_ROUNDS_MAX, Candidate, Follower

from .cluster import MS, Cluster, sent, store_id

SETTINGS = Settings()
LEASE_MS = 500
USED_MS = LEASE_MS * LEASE_USED[0] // LEASE_USED[1]


def set_lease(c: Cluster, lease_ms: int, id: int = 1) -> list[fx.Effect]:
    basis = c.nodes[id].configuration.version
    return c.step(id, ev.ChangeRequested(c.key(), Change(basis=basis, lease_ns=lease_ms * MS)))


def elected_cluster(size: int = 3, lease_ms: int = LEASE_MS, joiners: int = 0) -> Cluster:
    """Return a cluster that node 1 leads, with a lease that all voters have just granted. The joiners wait."""
    c = Cluster(size, is_founded=True, joiners=joiners)
    c.elect(1)
    set_lease(c, lease_ms)
    c.deliver()
    heartbeat(c)
    return c


def heartbeat(c: Cluster, id: int = 1) -> None:
    """Send a round of heartbeats, and deliver the responses."""
    c.tick(id)
    c.deliver()


def reads_locally(c: Cluster, id: int = 1) -> bool:
    """Return whether the leader answers a read immediately, without a message to other servers."""
    in_flight, found = len(c.messages), len(c.found(id, fx.ReadReady))
    c.read(id, leased=True)
    return len(c.found(id, fx.ReadReady)) > found and len(c.messages) == in_flight


def refusals(c: Cluster, id: int = 1) -> list[str]:
    return [effect.why for effect in c.found(id, fx.ChangeRefused)]


def answer_of(c: Cluster, id: int, sender: int, call: RequestVote | RequestPreVote) -> type:
    ((_, answer),) = [each for each in sent(c.receive(id, sender, call)) if each[0] == sender]
    return type(answer)


def votes(c: Cluster, id: int, candidate: int, *, consent_of: int | None = None) -> bool:
    """Return whether the server grants a pre-vote and a vote in the next term.

    consent_of: the round in which the leader consented.
    """
    term, log = c.nodes[id].current_term + 1, c.nodes[id].log
    last = log.last_index, log.last_term
    if consent_of is None:
        asked = answer_of(c, id, candidate, RequestPreVote(term, candidate, *last))
        would = asked is PreVoteAccepted
        assert would or asked is PreVoteRejected
        call = RequestVote(term, candidate, *last)
    else:
        would, call = True, RequestVote(term, candidate, *last, True, consent_of)
    got = answer_of(c, id, candidate, call)
    assert got in (VoteAccepted, VoteRejected)
    assert (got is VoteAccepted) == would or consent_of is not None
    return got is VoteAccepted


# -- reading


def test_6_4_1_leader_with_a_lease_reads_immediately() -> None:
    """The leader sends no message, and the read index is its commit index."""
    c = elected_cluster()
    c.propose(1, b"x")
    c.deliver()
    key = c.read(1, leased=True)
    assert c.found(1, fx.ReadReady) == [fx.ReadReady(key, c.nodes[1].commit_index)]
    assert c.messages == []


def test_6_4_1_lease_reads_are_opt_in() -> None:
    c = elected_cluster()
    c.read(1)
    assert c.found(1, fx.ReadReady) == []
    c.deliver()
    assert len(c.found(1, fx.ReadReady)) == 1


def test_6_4_1_without_leases_a_read_is_confirmed() -> None:
    """Leases are off by default. Without them reads are correct but slower."""
    c = Cluster(is_founded=True)
    c.elect(1)
    heartbeat(c)
    assert not reads_locally(c)
    c.deliver()
    assert len(c.found(1, fx.ReadReady)) == 1


def test_6_4_1_lease_starts_when_round_is_sent() -> None:
    """The responses take a long time, and this time is subtracted from the lease."""
    c = elected_cluster()
    c.advance(2 * LEASE_MS, deliver=False)
    c.drop()
    c.tick(1)
    late = USED_MS - 50
    c.now += late * MS
    c.deliver()
    assert reads_locally(c)
    c.now += 49 * MS
    assert reads_locally(c)
    c.now += 1 * MS
    assert not reads_locally(c)
    c.deliver()
    assert reads_locally(c), "the round of a read renews it"


def test_6_4_1_lease_allows_for_clock_drift() -> None:
    """One clock is a tenth too slow, the other a tenth too fast. The lease ends for the leader first."""
    used, whole = LEASE_USED
    assert used / whole / 0.9 < 1 / 1.1
    c = elected_cluster()
    c.drop()
    c.now += USED_MS * MS - 1
    assert reads_locally(c)
    c.now += 1
    assert not reads_locally(c)


@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_6_4_1_lease_requires_majority(size: int) -> None:
    """The leader counts as one member of the majority. One grant less is not enough."""
    c = elected_cluster(size)
    c.now += LEASE_MS * MS
    c.tick(1)
    for peer in range(2, size // 2 + 1):
        c.deliver(lambda e, peer=peer: e.to == peer)  # type: ignore[misc]
        c.deliver(lambda e: e.to == 1)
    if size > 1:
        assert not reads_locally(c)
        c.deliver(lambda e: e.to == size)
        c.deliver(lambda e: e.to == 1)
    assert reads_locally(c)


def test_6_4_1_no_lease_before_an_entry_of_the_term_is_committed() -> None:
    """An earlier leader may have committed entries that the new leader does not know to be committed."""
    c = elected_cluster()
    c.propose(1, b"x")
    c.deliver()
    c.crash(1)
    c.elect(2, quietly=True)
    c.tick(2)
    c.drop()
    leader = c.leader(2)
    c.receive(2, 3, AppendAccepted(c.nodes[2].current_term, 2, leader.first_index - 1, leader.round))
    assert leader.progress[3].match_index >= c.nodes[2].log.summary.configurations[-1][0]
    assert c.nodes[2].commit_index < leader.first_index
    assert not reads_locally(c, 2)
    c.drop()
    c.connect(2, 3)
    c.deliver()
    heartbeat(c, 2)
    assert reads_locally(c, 2)


def test_6_4_1_leader_that_was_replaced_has_no_lease() -> None:
    """The leader is disconnected.

    The others wait for the end of the lease, then elect a new leader without the old one's knowledge.
    """
    c = elected_cluster()
    began = c.now
    c.partition([1], [2, 3])
    assert reads_locally(c)
    c.disconnect(1, 2)
    c.disconnect(1, 3)
    while c.leaders() == [1]:
        c.advance(1)
    assert c.leaders() == [1, 2] or c.leaders() == [1, 3]
    assert LEASE_MS * MS <= c.now - began < (LEASE_MS + 100) * MS
    assert not reads_locally(c)


def test_6_4_1_tracked_rounds_are_bounded() -> None:
    """There are no responses. The lease ends long before the leader has started that many rounds."""
    c = elected_cluster()
    c.partition([1], [2, 3])
    for _ in range(LEASE_ROUNDS_MAX + 10):
        c.leader(1).heartbeat_ns = c.now
        c.step(1, ev.Tick())
    lease = c.leader(1).lease
    assert lease is not None
    assert len(lease.rounds) == LEASE_ROUNDS_MAX


def test_6_4_1_stale_response_grants_no_lease() -> None:
    c = elected_cluster()
    c.advance(1_000)
    late = AppendAccepted(1, 1, c.nodes[1].log.last_index, 1_000)
    c.elect(2)
    c.elect(1)
    c.partition([1], [2, 3])
    c.now += LEASE_MS * MS
    for peer in (2, 3):
        c.receive(1, peer, late)
    assert not reads_locally(c)


# -- voting


def test_6_4_1_voter_refuses_votes_during_lease() -> None:
    """The server grants no pre-vote either, whether its link to the leader is up or down."""
    c = elected_cluster()
    c.disconnect(1, 2)
    c.now += LEASE_MS * MS - 1
    assert not votes(c, 2, 3)
    c.now += 1
    assert votes(c, 2, 3)


def test_6_4_1_voter_lease_starts_at_last_leader_contact() -> None:
    c = elected_cluster()
    c.tick(1)
    c.now += 300 * MS
    c.deliver(lambda e: e.to == 2)
    c.disconnect(1, 2)
    c.now += LEASE_MS * MS - 1
    assert not votes(c, 2, 3)
    c.now += 1
    assert votes(c, 2, 3)


def test_6_4_1_voter_does_not_campaign_during_lease() -> None:
    """Its own vote counts too. With fast failover it starts an election soon after the end of the lease, not before."""
    c = elected_cluster()
    granted = c.now
    c.crash(1)
    c.advance(LEASE_MS - 1)
    assert [type(c.nodes[id].role) for id in (2, 3)] == [Follower, Follower]
    assert c.messages == []
    leader = c.until_leader(within_ms=100)
    assert leader in (2, 3)
    assert c.now >= granted + LEASE_MS * MS


def test_6_4_1_lease_that_is_granted_during_a_pre_vote_delays_it() -> None:
    """A late heartbeat of a leader without a link does not end a pre-vote, but it renews the lease."""
    c = elected_cluster()
    c.step(2, ev.LinkLost(1))
    c.now += LEASE_MS * MS
    c.tick(2)
    term, log = c.nodes[2].current_term, c.nodes[2].log
    late = AppendEntries(term, 1, log.last_index, log.last_term, log.last_index, 99, (), LEASE_MS * MS)
    c.receive(2, 1, late)
    granted = c.now
    c.receive(2, 3, PreVoteAccepted(term + 1, None))
    assert c.nodes[2].current_term == term
    while c.now < granted + LEASE_MS * MS:
        c.tick(2)
    c.receive(2, 3, PreVoteAccepted(term + 1, None))
    assert isinstance(c.nodes[2].role, Candidate)


def test_6_4_1_lease_survives_higher_term() -> None:
    """The server learns of the term from a response, and then receives a vote request for that term."""
    c = elected_cluster()
    c.receive(2, 3, AppendRejected(7, None, 0, 0, 0, 0))
    assert c.nodes[2].current_term == 7
    log = c.nodes[2].log
    call = RequestVote(7, 3, log.last_index, log.last_term)
    assert answer_of(c, 2, 3, call) is VoteRejected
    c.now += LEASE_MS * MS
    assert answer_of(c, 2, 3, call) is VoteAccepted


def test_6_4_1_restarted_server_waits_out_lease() -> None:
    """After a restart the server does not know which leases it granted.

    Only its log shows that leases are on. The consent of a leader does not shorten the wait.
    """
    c = elected_cluster()
    c.crash(2)
    c.now += 10 * MS
    c.restart(2)
    began = c.now
    consent = c.leader(1).round + 10
    c.now = began + LEASE_MS * MS - 1
    assert not votes(c, 2, 3)
    assert not votes(c, 2, 3, consent_of=consent)
    c.now += 1
    assert votes(c, 2, 3)


def test_6_4_1_no_restart_delay_without_leases() -> None:
    """This applies before leases were first switched on, and after the log says that they are off."""
    c = Cluster(is_founded=True)
    c.elect(1)
    c.crash(2)
    c.restart(2)
    assert votes(c, 2, 3)
    c = elected_cluster()
    set_lease(c, 0)
    c.deliver()
    heartbeat(c)
    c.propose(1, b"x")
    c.deliver()
    c.crash(2)
    c.restart(2)
    assert votes(c, 2, 3)


def test_6_4_1_connected_server_waits_out_lease_before_campaign() -> None:
    """All servers restart, so no server knows which leases were granted."""
    c = elected_cluster()
    for id in (1, 2, 3):
        c.crash(id)
    for id in (1, 2, 3):
        c.restart(id)
    c.advance(LEASE_MS - 1)
    assert c.leaders() == []
    assert c.messages == []
    c.until_leader(within_ms=200)


def test_6_4_1_voter_without_lease_entry_does_not_count() -> None:
    """After a restart this voter would not know that it must wait."""
    c = elected_cluster()
    c.partition([1, 2], [3])
    set_lease(c, LEASE_MS // 2)
    c.deliver()
    heartbeat(c)
    assert reads_locally(c)
    c.partition([1, 3], [2])
    c.disconnect(1, 3)
    c.now += LEASE_MS * MS
    c.tick(1)
    c.deliver()
    assert c.leader(1).progress[3].acked_round == c.leader(1).round
    assert not reads_locally(c)
    c.connect(1, 3)
    c.deliver()
    assert reads_locally(c)


# -- switched on, off, longer, shorter


def test_6_4_1_lease_applies_once_committed() -> None:
    """Rounds that began before the commit do not count."""
    c = Cluster(is_founded=True)
    c.elect(1)
    heartbeat(c)
    (entry,) = [b for e in sent(set_lease(c, LEASE_MS)) for b in getattr(e[1], "batches", ()) if e[0] == 2]
    assert (entry.kind, Configuration.decode(entry.payloads()[0]).lease_ns) == (
        Kind.CONFIGURATION,
        LEASE_MS * MS,
    )
    assert {
        e.message.lease_ns for e in c.in_flight(AppendEntries) if isinstance(e.message, AppendEntries)
    } == {0}
    assert not reads_locally(c)
    c.deliver()
    assert c.nodes[1].commit_index == c.nodes[1].log.last_index
    assert len(c.found(1, fx.Changed)) == 1
    assert not reads_locally(c)
    c.deliver()
    assert reads_locally(c)


def test_6_4_1_shorter_lease_applies_once_appended() -> None:
    """A voter that holds the entry and restarts waits only for the duration in the entry."""
    c = elected_cluster()
    set_lease(c, 100)
    assert not reads_locally(c)
    c.drop()
    c.tick(1)
    (beat_2,) = [e.message for e in c.in_flight(AppendEntries, to=2)]
    assert isinstance(beat_2, AppendEntries)
    assert beat_2.lease_ns == 100 * MS


def test_6_4_1_voter_keeps_the_longer_lease_that_it_granted() -> None:
    c = elected_cluster()
    until = c.now + LEASE_MS * MS
    set_lease(c, 100)
    c.deliver()
    heartbeat(c)
    c.disconnect(1, 2)
    c.now = until - 1
    assert not votes(c, 2, 3)
    c.now = until
    assert votes(c, 2, 3)


def test_6_4_1_longer_lease_applies_once_committed() -> None:
    c = elected_cluster(lease_ms=100)
    set_lease(c, LEASE_MS)
    c.tick(1)
    assert {
        e.message.lease_ns for e in c.in_flight(AppendEntries) if isinstance(e.message, AppendEntries)
    } == {100 * MS}
    c.deliver()
    heartbeat(c)
    c.now += 100 * MS
    assert reads_locally(c)


def test_6_4_1_leases_can_be_disabled() -> None:
    """This applies from the entry on, committed or not."""
    c = elected_cluster()
    set_lease(c, 0)
    assert not reads_locally(c)
    c.deliver()
    heartbeat(c)
    assert not reads_locally(c)
    assert c.nodes[2].configuration.lease_ns == 0


@pytest.mark.parametrize(
    ("change", "why"),
    [
        (Change(lease_ns=1_000 * MS), "a lease is shorter than election_min_s, 1 s"),
        (Change(lease_ns=LEASE_MS * MS), "the lease is 0.5 s already"),
        (Change(), "nothing is to be changed"),
        (
            Change((Wanted(4, "host", 4),), lease_ns=100 * MS),
            "the lease is changed by itself, without members",
        ),
        (Change((), (2,), lease_ns=0), "the lease is changed by itself, without members"),
    ],
)
def test_6_4_1_invalid_lease_is_refused(change: Change, why: str) -> None:
    c = elected_cluster()
    basis = c.nodes[1].configuration.version
    c.step(1, ev.ChangeRequested(c.key(), Change(change.add, change.remove, basis, change.lease_ns)))
    assert refusals(c) == [why]


def test_6_4_1_disabling_leases_twice_is_refused() -> None:
    c = elected_cluster()
    set_lease(c, 0)
    c.deliver()
    set_lease(c, 0)
    assert refusals(c) == ["there are no leases already"]


def test_6_4_1_duplicate_lease_change_applies_once() -> None:
    c = elected_cluster()
    version = c.nodes[1].configuration.version
    change = Change(basis=version, lease_ns=100 * MS)
    c.step(1, ev.ChangeRequested(("test", 1), change))
    c.step(1, ev.ChangeRequested(("test", 2), change))
    c.deliver()
    c.step(1, ev.ChangeRequested(("test", 3), change))
    assert len(c.found(1, fx.Changed)) == 4  # including the one from `elected_cluster`
    assert c.nodes[1].configuration.version == version + 1


# -- members


def test_6_4_1_joint_lease_requires_both_majorities() -> None:
    """A new configuration also makes the leader start with a new lease."""
    c = elected_cluster(joiners=2)
    basis = c.nodes[1].configuration.version
    change = Change((Wanted(4, "host", 4), Wanted(5, "host", 5)), (2, 3), basis)
    c.step(1, ev.ChangeRequested(c.key(), change))
    for joiner in (4, 5):
        for peer in (1, 2, 3):
            c.connect(joiner, peer)

    def is_joint() -> bool:
        return bool(c.nodes[1].configuration.voters_old)

    while not is_joint():
        if not c.messages:
            c.advance(20, deliver=False)
        c.deliver(lambda e: not is_joint(), limit=100_000)
    assert c.nodes[1].configuration.voters == {1, 4, 5}
    assert not reads_locally(c)
    c.partition([1, 2, 3], [4, 5])
    c.deliver(lambda e: e.to in (1, 2, 3))
    heartbeat(c)
    assert not reads_locally(c)
    c.heal()
    settle(c, range(1, 6))
    assert c.nodes[1].configuration.voters == {1, 4, 5}
    assert not c.nodes[1].configuration.voters_old
    heartbeat(c)
    assert reads_locally(c)
    assert c.nodes[4].configuration.lease_ns == LEASE_MS * MS


def settle(c: Cluster, ids: Iterable[int]) -> None:
    """Reset the links, so that lost messages are sent again."""
    for id in ids:
        if id != 1:
            c.step(1, ev.LinkLost(id))
            c.step(1, ev.LinkUp(id, store_id(id)))
    c.deliver()
    c.advance(300)


def test_6_4_1_learner_grant_does_not_count() -> None:
    c = elected_cluster(joiners=1)
    basis = c.nodes[1].configuration.version
    c.step(1, ev.ChangeRequested(c.key(), Change((Wanted(4, "host", 4, voter=False),), (), basis)))
    for peer in (1, 2, 3):
        c.connect(4, peer)
    c.advance(300)
    assert c.nodes[1].configuration.member(4) is not None
    c.partition([1, 4], [2, 3])
    c.now += LEASE_MS * MS
    heartbeat(c)
    assert c.leader(1).progress[4].acked_round == c.leader(1).round
    assert not reads_locally(c)


# -- transfer


def test_6_4_1_leader_drops_lease_before_timeout_now() -> None:
    """After that the leader confirms reads with the other servers and requests no lease."""
    c = elected_cluster()
    c.step(1, ev.TransferRequested(c.key(), 2))
    assert [e.message for e in c.in_flight(TimeoutNow)] == [TimeoutNow(1, 1, c.leader(1).round)]
    assert not reads_locally(c)
    beats = [e.message for e in c.in_flight(AppendEntries)]
    assert [m.lease_ns for m in beats if isinstance(m, AppendEntries)] == [0, 0]
    c.deliver(lambda e: isinstance(e.message, AppendEntries | AppendAccepted))
    assert not reads_locally(c)


def test_6_4_1_transfer_overrides_lease() -> None:
    """The target becomes the leader immediately, and soon has its own lease."""
    c = elected_cluster()
    before = c.now
    c.step(1, ev.TransferRequested(c.key(), 2))
    c.deliver()
    assert (c.leaders(), c.now) == ([2], before)
    heartbeat(c, 2)
    assert reads_locally(c, 2)


def test_6_4_1_lease_resumes_after_failed_transfer() -> None:
    """The next round grants a new lease. The leases granted before the transfer stay invalid."""
    c = elected_cluster()
    c.partition([1, 3], [2])
    c.step(1, ev.TransferRequested(c.key(), 2))
    c.deliver()
    c.step(1, ev.LinkLost(2))
    assert c.leader(1).transfer is None
    assert not reads_locally(c)
    c.drop()
    heartbeat(c)
    assert reads_locally(c)


def test_6_4_1_stale_timeout_now_is_harmless() -> None:
    """The request belongs to an earlier round than the target's lease, so the target ignores it."""
    c = elected_cluster()
    c.step(1, ev.TransferRequested(c.key(), 2))
    (late,) = c.drop(lambda e: isinstance(e.message, TimeoutNow))
    c.step(1, ev.LinkLost(2))
    c.step(1, ev.LinkUp(2, store_id(2)))
    c.deliver()
    heartbeat(c)
    assert reads_locally(c)
    c.hand_over(late)
    assert isinstance(c.nodes[2].role, Follower)
    assert c.messages == []
    c.now += LEASE_MS * MS
    c.hand_over(late)
    assert isinstance(c.nodes[2].role, Candidate)


def test_6_4_1_stale_transfer_does_not_override_newer_lease() -> None:
    """The target has granted no lease, so it starts an election. Voters that granted a lease since then refuse in every term."""
    c = elected_cluster()
    consent = c.leader(1).round
    heartbeat(c)
    assert not votes(c, 3, 2, consent_of=consent)
    assert reads_locally(c)
    assert votes(c, 3, 2, consent_of=c.leader(1).round)


def test_6_4_1_vote_requests_carry_transfer_round() -> None:
    """The candidate sends the round again when a link comes up again."""
    c = elected_cluster()
    c.step(1, ev.TransferRequested(c.key(), 2))
    consent = c.leader(1).round
    c.deliver(lambda e: isinstance(e.message, TimeoutNow))
    asked = [e.message for e in c.in_flight(RequestVote)]
    assert [m.round for m in asked if isinstance(m, RequestVote)] == [consent, consent]
    c.drop()
    c.step(2, ev.LinkUp(3, store_id(3)))
    (again,) = [e.message for e in c.in_flight(RequestVote)]
    assert isinstance(again, RequestVote)
    assert (again.transfer, again.round) == (True, consent)
