"""Tests of leadership transfer (thesis 3.10). They include a leader that gives up leadership because its disk is blocked."""

import pytest

from totora.config import Settings
from totora.errors import ProtocolError
from totora.raft.core import effects as fx
from totora.raft.core import events as ev
from totora.raft.core import transfer
from totora.raft.core.backoff import Backoff
from totora.raft.core.configuration import Change, Wanted
from totora.raft.core.messages import (
    AppendAccepted,
    AppendEntries,
    RequestPreVote,
    RequestVote,
    TimeoutNow,
    VoteAccepted,
    VoteRejected,
)
from totora.raft.core.roles import Candidate, Follower
from totora.raft.core.transfer import has_time_to_wait

from .cluster import MS, Cluster, chosen, sent

SETTINGS = Settings()


def elected_cluster(size: int = 3) -> Cluster:
    """Return a cluster that node 1 leads. All nodes have just received a heartbeat and hold all entries."""
    c = Cluster(size, is_founded=True)
    c.elect(1)
    c.advance(150)
    return c


def ask(c: Cluster, target: int | None, id: int = 1, number: int = 1) -> list[fx.Effect]:
    return c.step(id, ev.TransferRequested(("test", number), target))


def refusals(c: Cluster, id: int = 1) -> list[str]:
    return [effect.why for effect in c.found(id, fx.TransferRefused)]


def propose(c: Cluster, number: int, payload: bytes = b"x", id: int = 1) -> list[fx.Effect]:
    """Propose entries without a session."""
    body = len(payload).to_bytes(4, "little") + payload
    return c.step(id, ev.Proposed(("test", 100 + number), 0, 0, 1, 0, body))


def refused(effects: list[fx.Effect]) -> list[str]:
    return [effect.reason for effect in chosen(effects, fx.Refused)]


@pytest.mark.parametrize("size", [2, 3, 5])
@pytest.mark.parametrize("named", [True, False])
def test_target_leads_after_a_few_messages(size: int, named: bool) -> None:
    """The transfer needs no timeout. The term rises by one, and the no-op of the new leader commits."""
    c = elected_cluster(size)
    before = c.now
    ask(c, 2 if named else None)
    assert [e.message for e in c.in_flight(TimeoutNow)] == [TimeoutNow(1, 1, c.leader(1).round)]
    c.deliver()
    (leader,) = c.leaders()
    assert leader == 2 if named else leader != 1
    assert c.now == before
    assert {node.current_term for node in c.nodes.values()} == {2}
    assert c.nodes[leader].commit_index == c.nodes[leader].log.last_index
    assert refusals(c) == []
    c.check_logs()


def test_transfer_waits_for_entries_in_flight():
    c = elected_cluster()
    propose(c, 1)
    ask(c, 2)
    assert not c.in_flight(TimeoutNow)
    c.deliver()
    assert c.leaders() == [2]


def test_target_campaigns_immediately_with_transfer_flag() -> None:
    """The target sends no pre-vote. Its term and vote are on disk before it requests votes."""
    c = elected_cluster()
    c.held.add(2)
    assert sent(c.receive(2, 1, TimeoutNow(1, 1))) == [
        (peer, RequestVote(2, 2, c.nodes[2].log.last_index, 1, True)) for peer in (1, 3)
    ]
    assert c.in_flight(RequestVote) == []
    assert c.in_flight(RequestPreVote) == []
    c.release(2)
    assert len(c.in_flight(RequestVote)) == 2


def test_only_transfer_overrides_leader_stickiness() -> None:
    """The leader also votes for the target, and becomes a follower."""
    c = elected_cluster()
    last = c.nodes[3].log.last_index
    assert sent(c.receive(3, 2, RequestVote(2, 2, last, 1))) == [(2, VoteRejected(1, 1))]
    assert sent(c.receive(1, 2, RequestVote(2, 2, last, 1))) == [(2, VoteRejected(1, 1))]
    assert sent(c.receive(3, 2, RequestVote(2, 2, last, 1, True))) == [(2, VoteAccepted(2, None))]
    assert sent(c.receive(1, 2, RequestVote(2, 2, last, 1, True))) == [(2, VoteAccepted(2, None))]
    assert c.leaders() == []


@pytest.mark.parametrize("holds", [1, 0])
def test_transfer_keeps_log_and_vote_checks(holds: int) -> None:
    """A candidate whose log lacks an entry gets no vote.

    A server that has voted for another candidate in this term does not vote again.
    """
    c = elected_cluster()
    last = c.nodes[3].log.last_index
    assert sent(c.receive(3, 2, RequestVote(2, 2, last - holds, 1 if holds else 0, True))) == [
        (2, VoteRejected(2, None))
    ]
    assert sent(c.receive(3, 1, RequestVote(2, 1, last, 1, True))) == [(1, VoteAccepted(2, None))]
    assert sent(c.receive(3, 2, RequestVote(2, 2, last, 1, True))) == [(2, VoteRejected(2, None))]


def test_lagging_target_catches_up_first() -> None:
    """The leader accepts proposals until the target has been sent all entries. Then it refuses them until the transfer ends."""
    c = elected_cluster()
    c.cut = {(1, 2), (2, 1)}
    propose(c, 1)
    c.deliver()
    lost = c.log(1)[-1]
    c.cut.clear()
    c.disconnect(1, 2)
    c.connect(1, 2)
    ask(c, 2)
    assert c.in_flight(TimeoutNow) == [], "it lacks an entry"
    assert refused(propose(c, 2)) == [], "the probe is not answered, so not all has left"
    while not c.leader(1).is_leaving:
        c.hand_over(c.messages.pop(0))
    assert refused(propose(c, 3)) == ["transfer"]
    c.deliver()
    assert c.leaders() == [2]
    assert lost in c.log(2)
    assert c.payloads(2) == [b"x", b"x"]


def test_appended_entries_commit_during_transfer() -> None:
    """A retry adds no entry, so the leader can answer it."""
    c = elected_cluster()
    body = b"\1\0\0\0x"
    first = c.step(1, ev.Proposed(("test", 5), 7 << 20, 1, 1, 99, body))
    (appended,) = chosen(first, fx.Append)
    c.deliver()
    ask(c, 2)
    again = c.step(1, ev.Proposed(("test", 6), 7 << 20, 1, 1, 99, body))
    assert [(a.first_index, a.term) for a in chosen(again, fx.Append)] == [
        (appended.first_index, appended.term)
    ]
    fresh = c.step(1, ev.Proposed(("test", 7), 7 << 20, 2, 1, 99, body))
    assert refused(fresh) == ["transfer"]


def test_transfer_aborts_after_election_timeout() -> None:
    """The target does not receive messages. The leader repeats the request with each heartbeat, then accepts proposals again."""
    c = elected_cluster()
    c.cut = {(1, 2)}
    ask(c, 2)
    ask(c, 2, number=2)
    start = c.now
    reminded = 0
    while not refusals(c):
        c.tick(1)
        reminded += len(c.in_flight(TimeoutNow))
        c.deliver()
        assert refused(propose(c, 0)) == ["transfer"] or refusals(c)
    assert c.now - start == SETTINGS.election_min_ns
    assert refusals(c) == ["node 2 did not start an election within an election timeout"] * 2
    assert reminded >= SETTINGS.election_min_ns // SETTINGS.heartbeat_ns - 1
    assert c.leaders() == [1]
    assert refused(propose(c, 1)) == []


def test_transfer_aborts_when_target_disconnects() -> None:
    c = elected_cluster()
    ask(c, 2)
    c.step(1, ev.LinkLost(3))
    assert refusals(c) == []
    c.step(1, ev.LinkLost(2))
    assert refusals(c) == ["node 2 cannot be reached any more"]
    assert refused(propose(c, 1)) == []


def test_invalid_transfer_is_refused() -> None:
    c = elected_cluster()
    ask(c, 1)
    ask(c, 9)
    ask(c, None, id=2)
    assert refusals(c) == ["node 1 leads already", "node 9 is no voter"]
    assert refusals(c, 2) == ["node 2 does not lead"]
    ask(c, 2)
    ask(c, 3, number=2)
    assert refusals(c)[2:] == ["node 2 is taking over"]
    c = elected_cluster()
    c.step(1, ev.LinkLost(2))
    ask(c, 2)
    c.step(1, ev.LinkLost(3))
    ask(c, None)
    assert refusals(c) == ["node 2 cannot be reached", "no other voter can be reached"]
    alone = Cluster(1, is_founded=True)
    alone.elect(1)
    ask(alone, None)
    assert refusals(alone) == ["no other voter can be reached"]


def test_repeated_request_keeps_its_default_target() -> None:
    """Node 3 gets ahead of node 2, which was chosen. Another request is refused for that reason."""
    c = elected_cluster()
    c.cut = {(1, 2)}
    propose(c, 1)
    ask(c, None)
    c.deliver()
    ask(c, None)
    assert refusals(c) == []
    ask(c, None, number=2)
    assert refusals(c) == ["node 2 is taking over"]


def test_default_target_has_longest_log() -> None:
    c = elected_cluster(5)
    c.cut = {(1, peer) for peer in (2, 3, 5)}
    propose(c, 1)
    c.deliver()
    c.cut.clear()
    ask(c, None)
    assert [e.to for e in c.in_flight(TimeoutNow)] == [4]


@pytest.mark.parametrize(("term", "leader"), [(0, 1), (1, 3)])
def test_timeout_now_from_non_leader_is_ignored(term: int, leader: int) -> None:
    """The request is from an earlier term, or from a node that this node does not follow."""
    c = elected_cluster()
    assert sent(c.receive(2, leader, TimeoutNow(term, leader))) == []
    assert isinstance(c.nodes[2].role, Follower)


def test_invalid_timeout_now_is_an_error() -> None:
    c = elected_cluster()
    with pytest.raises(ProtocolError, match="hands over for node 3"):
        c.receive(2, 1, TimeoutNow(1, 3))
    with pytest.raises(ProtocolError, match="which this node leads"):
        c.receive(1, 2, TimeoutNow(1, 2))


def test_stale_timeout_now_is_ignored() -> None:
    """The transfer was cancelled, and another server leads in a later term."""
    c = elected_cluster()
    ask(c, 2)
    (late,) = c.in_flight(TimeoutNow)
    c.messages.remove(late)
    c.step(1, ev.LinkLost(2))
    c.step(1, ev.LinkUp(2, bytes([2]) * 16))
    ask(c, 3, number=2)
    c.deliver()
    assert c.leaders() == [3]
    c.messages.append(late)
    c.deliver()
    assert c.leaders() == [3]
    assert {node.current_term for node in c.nodes.values()} == {2}


def test_losing_target_falls_back_to_pre_vote() -> None:
    """The candidate receives no response. After its timeout it starts again with pre-votes."""
    c = elected_cluster()
    c.receive(2, 1, TimeoutNow(1, 1))
    assert isinstance(c.nodes[2].role, Candidate)
    c.messages.clear()
    assert {type(m) for _, m in sent(c.tick(2))} == {RequestPreVote}


# -- storage


def test_leader_with_stalled_disk_steps_down() -> None:
    """Otherwise it would send heartbeats forever and never commit its own entries (hashicorp#683)."""
    c = elected_cluster()
    c.held.add(1)
    propose(c, 1)
    c.deliver()
    start = c.now
    while c.leaders() == [1]:
        c.tick(1)
        c.deliver(lambda e: isinstance(e.message, AppendEntries | AppendAccepted))
    assert SETTINGS.election_min_ns < c.now - start <= SETTINGS.election_max_ns
    assert c.nodes[1].stalled_ns(c.now) == c.now - start
    assert c.nodes[1].current_term == 1
    c.until_leader(within_ms=5_000)
    assert c.leaders() != [1]
    assert b"x" in c.payloads(c.leaders()[0])


def test_slow_disk_keeps_leadership() -> None:
    """Each write takes most of an election timeout, and another write always follows."""
    c = elected_cluster()
    c.held.add(1)
    for number in range(10):
        propose(c, number)
    for _ in range(9):
        until = c.now + SETTINGS.election_min_ns * 9 // 10
        while c.nodes[1].deadline() < until:
            c.tick(1)
            c.deliver()
        c.now = until
        c.write(1)
        c.deliver()
    assert c.leaders() == [1]


@pytest.mark.parametrize(("size", "lost"), [(1, ()), (2, ()), (3, (3,))])
def test_leader_needed_for_quorum_stays(size: int, lost: tuple[int, ...]) -> None:
    """The other servers could not elect a leader, so this one waits for its disk."""
    c = elected_cluster(size)
    for peer in lost:
        c.step(1, ev.LinkLost(peer))
    c.held.add(1)
    propose(c, 1)
    for _ in range(50):
        c.tick(1)
        c.deliver()
    assert c.leaders() == [1]
    c.release(1)
    c.deliver()
    assert c.nodes[1].commit_index == c.nodes[1].log.last_index


def test_idle_disk_is_not_stalled() -> None:
    c = elected_cluster()
    c.advance(20_000)
    c.held.add(1)
    propose(c, 1)
    c.deliver()
    c.tick(1)
    c.deliver()
    assert c.leaders() == [1]
    c.release(1)
    c.advance(5_000)
    assert c.leaders() == [1]
    assert c.now >= 25_000 * MS


# -- priorities


def preferring(priorities: dict[int, int], joiners: int = 0) -> Cluster:
    """Return a cluster of three that node 1 leads. Another node may have a higher priority."""
    c = Cluster(3, is_founded=True, priorities=priorities, joiners=joiners)
    c.elect(1)
    return c


def test_preferred_server_takes_over_after_delay() -> None:
    """The transfer needs no election timeout. The new leader stays, because no other server has a higher priority."""
    c = preferring({2: 5, 3: 9})
    c.advance(1_900)
    assert c.leaders() == [1]
    c.advance(300)
    assert c.leaders() == [3]
    assert c.nodes[3].current_term == 2
    c.advance(30_000)
    assert c.leaders() == [3]
    assert c.nodes[3].current_term == 2


@pytest.mark.parametrize("priorities", [{}, {1: 5}, {1: 5, 2: 5}, {1: 9, 2: 5, 3: 8}])
def test_leader_with_top_priority_stays(priorities: dict[int, int]) -> None:
    c = preferring(priorities)
    c.advance(30_000)
    assert c.leaders() == [1]


def test_transfer_waits_for_preferred_server() -> None:
    """The server takes over when it has caught up, not as soon as its link comes up."""
    c = preferring({3: 9})
    c.crash(3)
    c.advance(5_000)
    c.propose(1, b"x")
    c.deliver()
    assert c.leaders() == [1]
    c.restart(3)
    c.deliver()
    c.advance(1_900)
    assert c.leaders() == [1]
    c.advance(300)
    assert c.leaders() == [3]
    assert c.payloads(3) == [b"x"]


def test_failed_priority_transfer_backs_off() -> None:
    """The target may be unable to lead. The leader accepts entries between the attempts."""
    c = preferring({3: 9})
    asked = 0
    for _ in range(600):
        c.advance(50, deliver=False)
        asked += sum(e.to == 3 for e in c.in_flight(TimeoutNow))
        c.drop(lambda e: isinstance(e.message, TimeoutNow))
        c.deliver()
    assert c.leaders() == [1]
    assert 10 < asked < 60, "for an election timeout with each heartbeat, then for nine not at all"


def test_learner_priority_is_ignored() -> None:
    c = preferring({4: 9}, joiners=1)
    c.step(1, ev.ChangeRequested(("test", 1), Change((Wanted(4, "host", 4, voter=False),))))
    c.deliver()
    for _ in range(100):
        c.advance(100)
        assert c.leader(1).transfer is None


def test_priority_of_an_unsafe_successor_does_not_count():
    c = preferring({3: 9})
    for unsafe, leader in ({3}, 1), ({2}, 3):
        c.step(1, ev.SpaceChanged(frozenset(unsafe)))
        for _ in range(50):
            c.advance(100)
        assert c.leaders() == [leader]


def test_priority_counts_only_after_the_log_is_applied():
    c = preferring({3: 9})
    for applied_index, leader in (0, 1), (None, 3):
        c.step(1, ev.LagChanged(3, applied_index))
        for _ in range(50):
            c.advance(100)
        assert c.leaders() == [leader]


@pytest.mark.parametrize(("lagging", "successor"), [({2: 1}, 3), ({3: 1}, 2), ({2: 0, 3: 1}, 3)])
def test_successor_has_applied_the_most(lagging, successor):
    c = preferring({})
    for peer, applied_index in lagging.items():
        c.step(1, ev.LagChanged(peer, applied_index))
    c.step(1, ev.TransferRequested(("test", 1), None))
    c.deliver()
    assert c.leaders() == [successor]


def test_withdrawn_priority_does_not_count():
    c = preferring({3: 9})
    c.step(1, ev.PriorityChanged(3, 0))
    for _ in range(100):
        c.advance(100)
    assert c.leaders() == [1]


def test_unusable_server_ignores_a_transfer_from_a_leader_that_does_not_know_it():
    c = preferring({3: 9})
    c.step(3, ev.UsabilityChanged(3, is_unusable=True))
    for _ in range(100):
        c.advance(100)
    assert c.leaders() == [1]


def test_unusable_servers_elect_one_of_them_if_no_other_is_left():
    c = preferring({})
    for id in 2, 3:
        c.step(id, ev.UsabilityChanged(id, is_unusable=True))
    c.crash(1)
    c.advance(100)
    assert not c.leaders()
    assert c.until_leader(within_ms=10_000) in (2, 3)


def test_leader_transfers_only_to_usable_servers():
    c = elected_cluster()
    c.step(1, ev.UsabilityChanged(2, is_unusable=True))
    ask(c, 2)
    assert refusals(c) == ["node 2 cannot use the stored data now: its status says why"]
    ask(c, None, number=2)
    c.deliver()
    assert c.leaders() == [3]


def test_unusable_server_stops_waiting_if_the_others_have_older_logs():
    c = elected_cluster()
    c.step(3, ev.UsabilityChanged(3, is_unusable=True))
    c.disconnect(1, 2)
    propose(c, 1)
    c.deliver()
    c.crash(1)
    assert c.until_leader(within_ms=SETTINGS.election_max_ns / MS) == 3
    assert c.payloads(2) == [b"x"]


def seconds_until_it_leads(c, id):
    for seconds in range(1_000):
        if c.leaders() == [id]:
            return seconds
        c.advance(1_000)
    pytest.fail(f"node {id} never leads")


def test_priority_of_a_failing_server_is_ignored_for_a_time_that_doubles(monkeypatch):
    monkeypatch.setattr(transfer, "PRIORITY_PAUSE_MIN", 10)
    c, waits = preferring({3: 9}), []
    for _ in range(5):
        waits.append(seconds_until_it_leads(c, 3))
        c.crash(3)
        c.until_leader(within_ms=3_000)
        c.restart(3)
    assert waits == pytest.approx([3, 3, 10, 20, 40], abs=1)


def test_server_that_hands_over_before_its_restarts_keeps_its_priority():
    c = preferring({3: 9})
    for _ in range(4):
        assert seconds_until_it_leads(c, 3) <= 3
        ask(c, None, id=3)
        c.deliver()
        c.crash(3)
        c.restart(3)


@pytest.mark.parametrize("failed", [2, 3])
def test_handover_keeps_the_count_only_if_the_leader_has_failed(failed):
    c = preferring({3: 9})
    seconds_until_it_leads(c, 3)
    c.step(1, ev.PriorityChanged(failed, 0, has_failed=True))
    c.step(3, ev.StepAsideRequested(1))
    c.deliver()
    assert c.leaders() == [1]
    assert (3 in c.nodes[1].state.takeovers) == (failed == 3)


def test_repeated_request_for_votes_is_one_takeover():
    c = elected_cluster()
    for _ in range(2):
        c.receive(3, 2, RequestVote(2, 2, c.nodes[3].log.last_index, 1, True))
    assert c.nodes[3].state.takeovers[2].until_ns == 0


def test_backoff_doubles_up_to_its_limit_and_forgets():
    backoff, lengths = Backoff(10, 30), []
    for now_ns, memory_ns in (0, 99), (5, 0), (15, 0), (35, 0), (95, 0), (200, 99):
        backoff.begin(now_ns, memory_ns)
        lengths.append(backoff.until_ns - now_ns)
    assert lengths == [10, 10, 20, 30, 10, 20]


# -- stepping aside


def stuck_cluster():
    """Return a cluster whose leader has sent an entry that has reached nobody."""
    c = elected_cluster()
    propose(c, 1)
    c.drop()
    return c


def test_leader_steps_aside_without_sending_its_log():
    c = stuck_cluster()
    c.step(1, ev.StepAsideRequested(2))
    assert refused(propose(c, 2)) == ["transfer"]
    assert c.step(1, ev.StepAsideRequested(3)) == c.step(3, ev.StepAsideRequested(2)) == []
    c.deliver()
    assert c.leaders() == [2]
    assert c.payloads(1) == []


@pytest.mark.parametrize("delay_ms", [0, 1_500])
def test_leader_that_stepped_aside_returns_only_if_the_others_elect_nobody(delay_ms):
    """With the delay, TimeoutNow arrives after the transfer was given up."""
    c = stuck_cluster()
    c.cut = {(2, 3), (3, 2)}
    ((_, request),) = sent(c.step(1, ev.StepAsideRequested(2)))
    for _ in range(delay_ms // 50):
        c.advance(50, deliver=False)
        c.drop(lambda e: isinstance(e.message, TimeoutNow))
        c.deliver()
    c.receive(2, 1, request)
    c.deliver()
    began = c.now
    assert c.until_leader(within_ms=8_000) == 1
    assert c.now - began > 2 * SETTINGS.election_max_ns


def test_progress_counts_the_bytes_that_a_follower_receives():
    c = elected_cluster()
    progress = c.leader(1).progress[2]
    before = progress.acked_bytes
    propose(c, 1)
    assert progress.arriving_bytes == (size_bytes := c.log(1)[-1].size_bytes)
    c.deliver()
    assert (progress.arriving_bytes, progress.acked_bytes) == (0, before + size_bytes)


@pytest.mark.parametrize(("sender", "role"), [(2, "leader"), ("client", "follower")])
def test_forwarded_proposal_is_a_sign_of_life(sender, role):
    c = elected_cluster()
    c.cut = {(2, 1), (3, 1)}
    for number in range(5):
        c.step(1, ev.Proposed((sender, number), 0, 0, 1, 0, b"\1\0\0\0x"))
        c.advance(500)
    assert c.role(1) == role


# -- a busy leader


def waiting_cluster() -> Cluster:
    """Return a cluster whose leader is busy, and has just begun a transfer to node 2 that waits for it."""
    c = elected_cluster()
    c.step(1, ev.BusyChanged(is_busy=True))
    assert c.step(1, ev.TransferRequested(("test", 1), 2, may_wait=True)) == []
    return c


def test_transfer_continues_when_the_busy_leader_has_appended_its_entry():
    c = waiting_cluster()
    c.advance(300)
    assert refused(propose(c, 1)) == []
    c.step(1, ev.BusyChanged(is_busy=False))
    assert refused(propose(c, 2)) == ["transfer"]
    c.deliver()
    assert (c.leaders(), c.payloads(2)) == ([2], [b"x"])


def test_transfer_waits_for_half_an_election_timeout():
    c = waiting_cluster()
    c.advance(490)
    assert c.leaders() == [1]
    c.advance(20)
    assert (c.leaders(), refusals(c)) == ([2], [])


@pytest.mark.parametrize(
    ("waited_ms", "end"),
    [(400, ev.BusyChanged(is_busy=False)), (400, ev.TransferRequested(("test", 2), 2)), (500, None)],
    ids=["request ends", "caller may not wait", "wait expires"],
)
def test_transfer_has_its_usual_time_after_the_wait(waited_ms, end):
    """The target receives nothing, and node 3 keeps the leader's quorum."""
    c = waiting_cluster()
    c.cut.add((1, 2))
    c.advance(waited_ms)
    if end is not None:
        c.step(1, end)
    c.advance(950)
    assert refusals(c) == []
    c.advance(100)
    assert refusals(c) != []


def test_transfer_does_not_wait_for_an_old_request():
    c = elected_cluster()
    c.step(1, ev.BusyChanged(is_busy=True))
    c.advance(1_000)
    c.step(1, ev.TransferRequested(("test", 1), 2, may_wait=True))
    c.deliver()
    assert c.leaders() == [2]


@pytest.mark.parametrize("target", [2, None])
def test_request_that_may_not_wait_ends_the_wait(target):
    c = waiting_cluster()
    ask(c, target, number=2)
    c.deliver()
    assert (c.leaders(), refusals(c)) == ([2], [])


def test_request_without_a_target_joins_the_transfer_that_waits():
    c = waiting_cluster()
    c.step(1, ev.LagChanged(2, 1))  # Node 3 would now be the better choice.
    assert c.step(1, ev.TransferRequested(("test", 2), None, may_wait=True)) == []
    c.advance(600)
    assert (c.leaders(), refusals(c)) == ([2], [])


def test_follower_ignores_the_end_of_a_request():
    assert elected_cluster().step(2, ev.BusyChanged(is_busy=False)) == []


def test_end_of_a_request_begins_no_transfer():
    c = elected_cluster()
    c.step(1, ev.BusyChanged(is_busy=True))
    assert c.step(1, ev.BusyChanged(is_busy=False)) == []
    assert refused(propose(c, 1)) == []


@pytest.mark.parametrize(("timeout_s", "may_wait"), [(1.4, False), (1.5, True)])
def test_caller_needs_three_times_the_wait(timeout_s, may_wait):
    assert has_time_to_wait(Settings(), round(timeout_s * 1e9)) == may_wait
