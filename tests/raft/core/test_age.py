"""Tests of the age of the log.

Sessions and locks end at the same entry on all servers, and a wrong clock does not end them early.
"""

import pytest

from totora import Settings
from totora.raft.core import events as ev
from totora.raft.core.batch import Kind, LogClock

from .cluster import APART_NS, MS, Cluster, sent

S = 1_000 * MS


def elected_cluster(size: int = 3) -> Cluster:
    """Return a cluster that server 1 leads, without messages in transit."""
    c = Cluster(size, is_founded=True)
    c.elect(1)
    c.deliver()
    return c


def age_ns(c: Cluster, id: int) -> int:
    return c.nodes[id].log.summary.age_ns


def test_age_advances_only_within_a_term() -> None:
    """This applies to any length of time.

    An entry without a time changes nothing, and a time that goes back does not change the age, now or later.
    """
    clock = LogClock()
    reported = [
        (1, 100),
        (1, 150),
        (1, 0),
        (1, 140),
        (1, 150),
        (1, 160),
        (2, 0),
        (2, 5 * 10**18),
        (3, 7),
        (3, 10**15),
    ]
    ages = [clock.advance(term, time_ns) for term, time_ns in reported]
    assert ages == [0, 50, 50, 50, 50, 60, 60, 60, 60, 60 + 10**15 - 7]


def test_leader_timestamps_never_jump() -> None:
    """Each of its entries has a time. The difference between two is the elapsed time, even if the wall clock was set back."""
    c = elected_cluster()
    first = c.log(1)[-1]
    assert first.leader_time_ns == c.wall_ns(1) - c.now + c.leader(1).heartbeat_ns - c.settings.heartbeat_ns
    start = c.now
    c.now += 5 * S
    c.step(1, ev.ClockRead(7))
    c.propose(1, b"x")
    c.now += 2 * S
    c.step(1, ev.AgeRequested())
    batches = c.log(1)[-2:]
    assert [batch.kind for batch in batches] == [Kind.ENTRIES, Kind.NOOP]
    assert [batch.leader_time_ns - first.leader_time_ns for batch in batches] == [
        c.now - 2 * S - start,
        c.now - start,
    ]


@pytest.mark.parametrize(
    ("off_s", "correction_s"), [(0, 0), (-90, -90), (3_600, 3_600), (1 << 33, (1 << 31) - 1)]
)
def test_correction_of_the_time_adds_no_age(off_s: int, correction_s: int) -> None:
    c = elected_cluster()
    c.step(1, ev.ClockRead(c.leader(1).utc_ns(c.now) + off_s * S))
    before_ns, time_ns = age_ns(c, 1), c.now + c.leader(1).epoch_ns
    c.propose(1, b"x")
    c.step(1, ev.AgeRequested())
    c.deliver()
    assert [batch.utc_ns - time_ns for batch in c.log(2)[-2:]] == [correction_s * S] * 2
    assert age_ns(c, 2) - before_ns < S


def test_follower_ignores_the_clock() -> None:
    assert not elected_cluster().step(2, ev.ClockRead(7))


def test_new_leader_clock_skew_adds_no_age() -> None:
    """The clock is ahead by thirty seconds, and a lock may be held for ten.

    All servers agree, also one that reads its log again.
    """
    c = elected_cluster()
    c.now += 10 * S
    c.propose(1, b"x")
    c.deliver()
    assert age_ns(c, 1) == 10 * S
    before = c.log(1)[-1].leader_time_ns
    c.crash(1)
    c.elect(2)
    c.propose(2, b"y")
    c.deliver()
    assert c.log(2)[-1].leader_time_ns - before > APART_NS
    assert age_ns(c, 2) < 11 * S
    c.restart(1)
    c.advance(200)
    assert age_ns(c, 1) == age_ns(c, 2) == age_ns(c, 3)


def test_idle_log_ages() -> None:
    """The leader appends one empty entry at a time: a second one before the commit would add no information.

    Other servers append none.
    """
    c = elected_cluster()
    start = c.now
    for id in c.nodes:
        c.now += S
        c.step(id, ev.AgeRequested())
    assert [len(c.log(id)) for id in c.nodes] == [2, 1, 1]
    assert c.step(1, ev.AgeRequested()) == []
    c.deliver()
    assert (age_ns(c, 1), age_ns(c, 3)) == (c.now - start - 2 * S, c.now - start - 2 * S)
    c.step(1, ev.AgeRequested())
    assert len(c.log(1)) == 3


def test_first_entry_of_new_leader_is_noop() -> None:
    """Until its no-op is committed, the leader appends no other empty entry."""
    c = Cluster(is_founded=True)
    c.elect(1, quietly=True)
    assert c.step(1, ev.AgeRequested()) == []


def test_age_is_frozen_during_transfer() -> None:
    """The target of the transfer holds the whole log, and a new entry would change that."""
    c = elected_cluster()
    c.drop()
    c.step(1, ev.TransferRequested(c.key(), 2))
    assert c.leader(1).is_leaving
    assert sent(c.step(1, ev.AgeRequested())) == []
    assert len(c.log(1)) == 1


def test_leader_computes_current_age() -> None:
    """It is the age that the log would have after an append now. Then the leader appends, and the log has this age."""
    c = elected_cluster()
    c.now += 3 * S
    expected = c.nodes[1].log_age_ns(c.now)
    assert expected is not None
    assert age_ns(c, 1) < expected
    c.propose(1, b"x")
    assert age_ns(c, 1) == expected
    assert c.nodes[2].log_age_ns(c.now) is None


@pytest.mark.parametrize("size_bytes", [44_000, 45_000, 60_000])
def test_note_never_exceeds_the_limit_of_a_batch(size_bytes):
    settings = Settings(transport="udp")
    c = Cluster(3, settings=settings)
    c.elect(1)
    c.step(1, ev.AgeRequested(bytes(size_bytes), 0))
    batch = c.log(1)[-1]
    assert batch.size_bytes <= settings.batch_limit_bytes
    assert bool(batch.payloads()[0]) == (size_bytes == 44_000)
