"""Tests of time, which is an argument of the core: deadlines, late Ticks, and the leader's check of its quorum (thesis 6.2)."""

import pytest

from totora.config import Settings
from totora.raft.core import events as ev
from totora.raft.core.messages import AppendEntries, RequestPreVote

from .cluster import MS, Cluster, sent

SETTINGS = Settings()
LATE_NS = SETTINGS.election_min_ns // 2


def test_time_never_runs_backwards() -> None:
    """The caller used two different clocks."""
    c = Cluster()
    c.nodes[1].step(ev.Tick(), 5)
    with pytest.raises(AssertionError, match="backwards"):
        c.nodes[1].step(ev.Tick(), 4)


def test_deadline_is_heartbeat_or_election_timeout() -> None:
    """The test checks `deadline` in each of the roles."""
    alone = Cluster(absent=(2, 3)).nodes[1]
    assert SETTINGS.election_min_ns <= alone.deadline() <= SETTINGS.election_max_ns
    c = Cluster()
    c.tick(1)
    assert c.role(1) == "pre-candidate"
    assert c.nodes[1].deadline() - c.now >= SETTINGS.election_min_ns
    c.deliver(lambda e: e.to == 1 or isinstance(e.message, RequestPreVote))
    assert c.role(1) == "candidate"
    assert c.nodes[1].deadline() - c.now >= SETTINGS.election_min_ns
    c.deliver()
    assert c.nodes[1].deadline() == c.now + SETTINGS.heartbeat_ns


def test_tick_always_moves_the_deadline() -> None:
    """The test uses a cluster without responses and one that works.

    A Tick at the deadline never causes the same deadline again.
    """
    for size, cut in ((1, False), (3, True), (3, False)):
        c = Cluster(size)
        if cut:
            c.partition([1], [2], [3])
        for _ in range(200):
            id = min(c.nodes, key=lambda id: c.nodes[id].deadline())
            due = c.nodes[id].deadline()
            c.tick(id)
            c.deliver()
            assert c.nodes[id].deadline() > due


def test_late_tick_resets_election_timer() -> None:
    """The process was blocked for more than half a timeout, so messages of an active leader may be unread.

    The follower starts no election.
    """
    c = Cluster()
    c.now = c.nodes[1].deadline() + LATE_NS + 1
    assert c.step(1, ev.Tick()) == []
    assert c.role(1) == "follower"
    assert c.nodes[1].deadline() - c.now >= SETTINGS.election_min_ns


def test_slightly_late_tick_counts() -> None:
    """The limit is half a timeout."""
    c = Cluster()
    c.now = c.nodes[1].deadline() + LATE_NS
    c.step(1, ev.Tick())
    assert c.role(1) == "pre-candidate"


def test_leader_without_quorum_steps_down() -> None:
    """The leader steps down within two election timeouts (check-quorum). It keeps its term and reports no leader."""
    c = Cluster()
    c.elect(1)
    c.partition([1], [2, 3])
    start = c.now
    while 1 in c.leaders():
        assert c.now - start <= 2 * SETTINGS.election_min_ns
        c.tick(1)
    assert (c.role(1), c.nodes[1].current_term, c.nodes[1].leader_id) == ("follower", 1, None)
    assert c.nodes[1].deadline() - c.now >= SETTINGS.election_min_ns


def test_leader_with_quorum_stays() -> None:
    """Two of five servers are down."""
    c = Cluster(5)
    c.elect(1)
    c.partition([1, 2, 3], [4], [5])
    c.advance(20_000)
    assert 1 in c.leaders()
    assert c.nodes[1].current_term == 1


def test_rejections_count_for_check_quorum() -> None:
    """A follower that lacks entries is alive."""
    c = Cluster(logs={1: [1, 1, 2], 2: [1, 1, 2], 3: [1]})
    c.partition([1, 2], [3])
    c.elect(1)
    before = c.now
    c.heal()
    c.advance(120)
    assert c.leader(1).progress[3].contact_ns > before


def test_paused_leader_probes_before_stepping_down() -> None:
    """The leader was blocked for ten seconds and received no messages.

    It sends a heartbeat and waits another timeout for responses.
    """
    c = Cluster()
    c.elect(1)
    c.now += 10_000 * MS
    effects = c.step(1, ev.Tick())
    assert [to for to, m in sent(effects) if isinstance(m, AppendEntries)] == [2, 3]
    assert c.leaders() == [1]
    c.advance(SETTINGS.election_min_ns / MS + 1, deliver=False)
    assert c.leaders() == [], "this time nobody answered"


def test_paused_leader_with_quorum_stays() -> None:
    """The followers were blocked as well and respond now."""
    c = Cluster()
    c.elect(1)
    c.now += 10_000 * MS
    c.step(1, ev.Tick())
    c.deliver()
    c.advance(5_000)
    assert (c.leaders(), c.nodes[1].current_term) == ([1], 1)
