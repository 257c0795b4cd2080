"""Tests of read indexes.

One request to the leader serves all waiting reads, which complete when the index is committed on this node.
"""

from __future__ import annotations

from itertools import count

import pytest

from totora.errors import NodeStopped, Overloaded, RaftError, Unavailable
from totora.session import reads as module
from totora.session.reads import RETRY_NS, ReadIndexes
from totora.types import FAR_NS, LogIndex

FAR = 10**12


class Bench:
    """Reads and their outcomes."""

    def __init__(self, retransmit_ns: int = 0) -> None:
        self.reads = ReadIndexes(count(1).__next__, retransmit_ns=retransmit_ns)
        self.outcomes: dict[str, LogIndex | RaftError] = {}
        self.sent: dict[int, bool] = {}

    def submit(self, name: str, deadline_ns: int = FAR, *, leased: bool = False) -> None:
        def resolve(outcome: LogIndex | RaftError) -> None:
            assert name not in self.outcomes, "one outcome for each"
            self.outcomes[name] = outcome

        self.reads.submit(deadline_ns, resolve, leased=leased)

    def out(self, now: int) -> list[int]:
        """Send what is due, and return the request IDs."""
        self.sent = {call.request_id: call.leased for call in self.reads.outgoing(now)}
        return list(self.sent)

    def expire(self, now: int) -> None:
        self.reads.expire(now, lambda: "no leader")


def test_6_4_pending_reads_share_one_request() -> None:
    bench = Bench()
    assert bench.out(0) == [], "nobody waits"
    bench.submit("a")
    bench.submit("b")
    assert bench.out(0) == [1]
    assert bench.out(0) == [], "they were asked for"
    bench.submit("c")
    bench.reads.accepted(1, 5, 5)
    assert bench.outcomes == {"a": 5, "b": 5}, "a later read needs a question of its own"
    assert bench.out(0) == [2]
    bench.reads.accepted(2, 6, 7)
    assert bench.outcomes["c"] == 6


def test_confirmed_read_waits_for_local_commit() -> None:
    bench = Bench()
    for number, (name, index) in enumerate([("far", 9), ("near", 4), ("next", 5)], 1):
        bench.submit(name)
        assert bench.out(0) == [number]
        bench.reads.accepted(number, index, 3)
    assert bench.outcomes == {}
    bench.reads.committed(5)
    assert bench.outcomes == {"near": 4, "next": 5}
    bench.reads.committed(9)
    assert bench.outcomes["far"] == 9


def test_refused_read_is_retried() -> None:
    bench = Bench()
    bench.submit("a")
    assert bench.reads.deadline() == FAR
    bench.out(0)
    bench.reads.rejected(1, 100)
    assert bench.out(100) == []
    assert bench.reads.deadline() == 100 + RETRY_NS
    bench.expire(99 + RETRY_NS)
    assert bench.out(99 + RETRY_NS) == []
    bench.expire(100 + RETRY_NS)
    assert bench.reads.deadline() == FAR
    assert bench.out(100 + RETRY_NS) == [2]
    bench.reads.accepted(2, 1, 1)
    assert bench.outcomes == {"a": 1}


def test_stale_responses_are_ignored() -> None:
    """The responses are duplicated, late, or from a deposed leader. An old confirmation proves nothing about the new leader."""
    bench = Bench()
    bench.submit("a")
    bench.out(0)
    bench.reads.leader_changed()
    bench.reads.accepted(1, 3, 9)
    bench.reads.rejected(1, 0)
    assert bench.outcomes == {}
    assert bench.out(0) == [2], "at once: a stale refusal is no reason to wait"
    bench.reads.accepted(2, 7, 9)
    bench.reads.accepted(2, 7, 9)
    assert bench.outcomes == {"a": 7}


def test_read_times_out_in_every_phase() -> None:
    bench = Bench()
    for name in ("confirmed", "asked", "waiting"):
        bench.submit(name, deadline_ns=50)
        if name != "waiting":
            bench.out(0)
    bench.submit("patient", deadline_ns=70)
    bench.reads.accepted(1, 9, 0)
    bench.expire(49)
    assert bench.outcomes == {}
    bench.expire(50)
    assert set(bench.outcomes) == {"confirmed", "asked", "waiting"}
    for outcome in bench.outcomes.values():
        assert isinstance(outcome, Unavailable)
        assert outcome.why == "no leader"
    assert bench.reads.deadline() == 70
    bench.expire(70)
    assert bench.reads.deadline() == FAR_NS
    bench.reads.accepted(2, 1, 9)
    bench.reads.committed(9)
    assert len(bench.outcomes) == 4


def test_lossy_transport_resends_read() -> None:
    """Over UDP the request or the response may be lost. The deadline does not stay in the past."""
    bench = Bench(retransmit_ns=200)
    bench.submit("a")
    bench.out(0)
    bench.submit("b")
    bench.out(10)
    assert bench.reads.deadline() == 200
    bench.expire(200)
    assert bench.reads.deadline() == 210
    assert bench.out(200) == [1], "under its own number"
    bench.expire(210)
    bench.submit("c")
    assert bench.out(210) == [2, 3]
    bench.reads.accepted(1, 5, 5)
    assert bench.outcomes == {"a": 5}, "an answer to any copy is an answer, however slow the network is"
    bench.expire(410)
    bench.reads.accepted(2, 5, 5)
    bench.reads.accepted(3, 6, 6)
    assert bench.outcomes == {"a": 5, "b": 5, "c": 6}
    assert bench.out(410) == [], "what was answered meanwhile is not asked again"
    assert Bench().reads.deadline() == FAR_NS


def test_pending_reads_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PENDING_READS_MAX", 2)
    bench = Bench()
    bench.submit("a")
    bench.submit("b")
    with pytest.raises(Overloaded, match="2 reads"):
        bench.submit("c")
    bench.out(0)
    bench.reads.accepted(1, 1, 1)
    bench.submit("c")


def test_stop_resolves_pending_reads() -> None:
    bench = Bench()
    for name in ("confirmed", "asked"):
        bench.submit(name)
        bench.out(0)
    bench.submit("waiting")
    bench.reads.accepted(1, 9, 0)
    cause = OSError("disk")
    bench.reads.stop(cause)
    assert set(bench.outcomes) == {"confirmed", "asked", "waiting"}
    for outcome in bench.outcomes.values():
        assert isinstance(outcome, NodeStopped)
        assert outcome.cause is cause


# -- reads that accept older data


def test_freshness_counts_from_request_time() -> None:
    """The time of the response does not matter: entries that were committed in between may be missing."""
    bench = Bench()
    reads = bench.reads
    assert reads.proven(0) is None
    bench.submit("a")
    (request_id,) = bench.out(100)
    assert reads.proven(0) is None
    reads.accepted(request_id, 7, 7)
    assert reads.proven(100) == 7
    assert reads.proven(101) is None


def test_reordered_response_keeps_freshness() -> None:
    """The later request has a newer confirmation."""
    bench = Bench()
    reads = bench.reads
    bench.submit("a")
    (first,) = bench.out(100)
    bench.submit("b")
    (second,) = bench.out(200)
    reads.accepted(second, 9, 9)
    reads.accepted(first, 7, 9)
    assert reads.proven(200) == 9
    assert reads.proven(201) is None


def test_retried_read_counts_from_first_attempt() -> None:
    """The response may belong to the first copy."""
    bench = Bench(retransmit_ns=50)
    reads = bench.reads
    bench.submit("a")
    (request_id,) = bench.out(100)
    reads.expire(150, lambda: "")
    assert bench.out(150) == [request_id]
    reads.accepted(request_id, 7, 7)
    assert reads.proven(100) == 7
    assert reads.proven(101) is None


def test_request_to_former_leader_gives_no_freshness() -> None:
    """The request to the previous leader has a number that is no longer used."""
    bench = Bench()
    reads = bench.reads
    bench.submit("a")
    (request_id,) = bench.out(100)
    reads.leader_changed()
    reads.accepted(request_id, 7, 7)
    assert reads.proven(0) is None


# -- leases


def test_6_4_1_lease_reads_use_separate_request() -> None:
    """Its response may arrive earlier. A repeated request has the same number."""
    bench = Bench(retransmit_ns=50)
    for name in "abcd":
        bench.submit(name, leased=name in "bd")
    strict, leased = bench.out(0)
    assert bench.sent == {strict: False, leased: True}
    bench.reads.accepted(leased, 5, 5)
    assert bench.outcomes == {"b": 5, "d": 5}
    bench.submit("e", leased=True)
    (later,) = bench.out(10)
    bench.expire(60)
    assert bench.out(60) == [strict, later]
    bench.reads.leader_changed()
    strict, leased = bench.out(70)
    assert bench.sent == {strict: False, leased: True}


def test_6_4_1_lease_read_gives_no_freshness() -> None:
    """A read that accepts older data must depend only on the clock of this node."""
    bench = Bench()
    bench.submit("a", leased=True)
    (leased,) = bench.out(100)
    bench.reads.accepted(leased, 7, 7)
    assert bench.outcomes == {"a": 7}
    assert bench.reads.proven(0) is None


def test_freshness_is_kept_until_next_commit():
    """A node that is cut off between a response and its entries can still answer stale reads."""
    bench = Bench()
    for now, index in (100, 7), (200, 9):
        bench.submit(str(now))
        (request_id,) = bench.out(now)
        bench.reads.accepted(request_id, index, 7)
    assert (bench.reads.proven(100), bench.reads.proven(200)) == (7, None)
    bench.reads.committed(9)
    assert bench.reads.proven(200) == 9
