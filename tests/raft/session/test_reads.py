"""Tests of read indexes.

One request to the leader serves all waiting reads, which complete when the index is committed on this node.
"""

from itertools import count

import pytest

from totora.errors import NodeStopped, Overloaded, RaftError, Unavailable
from totora.raft.session import reads as module
from totora.raft.session.reads import RETRY_NS, ReadIndexes, Resolve
from totora.types import FAR_NS, LogIndex

FAR = 10**12


class Harness:
    """Reads and their outcomes."""

    def __init__(self, retransmit_ns: int = 0) -> None:
        self.reads = ReadIndexes(count(1).__next__, retransmit_ns=retransmit_ns)
        self.outcomes: dict[str, LogIndex | RaftError] = {}
        self.sent: dict[int, bool] = {}

    def submit(self, name: str, deadline_ns: int = FAR, *, leased: bool = False) -> Resolve:
        def resolve(outcome: LogIndex | RaftError) -> None:
            assert name not in self.outcomes, "one outcome for each"
            self.outcomes[name] = outcome

        self.reads.submit(deadline_ns, resolve, leased=leased)
        return resolve

    def out(self, now: int) -> list[int]:
        """Send what is due, and return the request IDs."""
        self.sent = {call.request_id: call.leased for call in self.reads.outgoing(now)}
        return list(self.sent)

    def expire(self, now: int) -> None:
        self.reads.expire(now, lambda: "no leader")


def test_6_4_pending_reads_share_one_request() -> None:
    harness = Harness()
    assert harness.out(0) == [], "nobody waits"
    harness.submit("a")
    harness.submit("b")
    assert harness.out(0) == [1]
    assert harness.out(0) == [], "they were asked for"
    harness.submit("c")
    harness.reads.accepted(1, 5, 5)
    assert harness.outcomes == {"a": 5, "b": 5}, "a later read needs a question of its own"
    assert harness.out(0) == [2]
    harness.reads.accepted(2, 6, 7)
    assert harness.outcomes["c"] == 6


def test_confirmed_read_waits_for_local_commit() -> None:
    harness = Harness()
    for number, (name, index) in enumerate([("far", 9), ("near", 4), ("next", 5)], 1):
        harness.submit(name)
        assert harness.out(0) == [number]
        harness.reads.accepted(number, index, 3)
    assert harness.outcomes == {}
    harness.reads.committed(5)
    assert harness.outcomes == {"near": 4, "next": 5}
    harness.reads.committed(9)
    assert harness.outcomes["far"] == 9


def test_refused_read_is_retried() -> None:
    harness = Harness()
    harness.submit("a")
    assert harness.reads.deadline() == FAR
    harness.out(0)
    harness.reads.rejected(1, 100)
    assert harness.out(100) == []
    assert harness.reads.deadline() == 100 + RETRY_NS
    harness.expire(99 + RETRY_NS)
    assert harness.out(99 + RETRY_NS) == []
    harness.expire(100 + RETRY_NS)
    assert harness.reads.deadline() == FAR
    assert harness.out(100 + RETRY_NS) == [2]
    harness.reads.accepted(2, 1, 1)
    assert harness.outcomes == {"a": 1}


def test_stale_responses_are_ignored() -> None:
    """The responses are duplicated, late, or from a deposed leader. An old confirmation proves nothing about the new leader."""
    harness = Harness()
    harness.submit("a")
    harness.out(0)
    harness.reads.leader_changed()
    harness.reads.accepted(1, 3, 9)
    harness.reads.rejected(1, 0)
    assert harness.outcomes == {}
    assert harness.out(0) == [2], "at once: a stale refusal is no reason to wait"
    harness.reads.accepted(2, 7, 9)
    harness.reads.accepted(2, 7, 9)
    assert harness.outcomes == {"a": 7}


def test_read_times_out_in_every_phase() -> None:
    harness = Harness()
    for name in ("confirmed", "asked", "waiting"):
        harness.submit(name, deadline_ns=50)
        if name != "waiting":
            harness.out(0)
    harness.submit("patient", deadline_ns=70)
    harness.reads.accepted(1, 9, 0)
    harness.expire(49)
    assert harness.outcomes == {}
    harness.expire(50)
    assert set(harness.outcomes) == {"confirmed", "asked", "waiting"}
    for outcome in harness.outcomes.values():
        assert isinstance(outcome, Unavailable)
        assert outcome.why == "no leader"
    assert harness.reads.deadline() == 70
    harness.expire(70)
    assert harness.reads.deadline() == FAR_NS
    harness.reads.accepted(2, 1, 9)
    harness.reads.committed(9)
    assert len(harness.outcomes) == 4


def test_lossy_transport_resends_read() -> None:
    """Over UDP the request or the response may be lost. The deadline does not stay in the past."""
    harness = Harness(retransmit_ns=200)
    harness.submit("a")
    harness.out(0)
    harness.submit("b")
    harness.out(10)
    assert harness.reads.deadline() == 200
    harness.expire(200)
    assert harness.reads.deadline() == 210
    assert harness.out(200) == [1], "under its own number"
    harness.expire(210)
    harness.submit("c")
    assert harness.out(210) == [2, 3]
    harness.reads.accepted(1, 5, 5)
    assert harness.outcomes == {"a": 5}, "an answer to any copy is an answer, however slow the network is"
    harness.expire(410)
    harness.reads.accepted(2, 5, 5)
    harness.reads.accepted(3, 6, 6)
    assert harness.outcomes == {"a": 5, "b": 5, "c": 6}
    assert harness.out(410) == [], "what was answered meanwhile is not asked again"
    assert Harness().reads.deadline() == FAR_NS


def test_pending_reads_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PENDING_READS_MAX", 2)
    harness = Harness()
    harness.submit("a")
    harness.submit("b")
    with pytest.raises(Overloaded, match="2 reads"):
        harness.submit("c")
    harness.out(0)
    harness.reads.accepted(1, 1, 1)
    harness.submit("c")


def test_stop_resolves_pending_reads() -> None:
    harness = Harness()
    for name in ("confirmed", "asked"):
        harness.submit(name)
        harness.out(0)
    harness.submit("waiting")
    harness.reads.accepted(1, 9, 0)
    cause = OSError("disk")
    harness.reads.stop(cause)
    assert set(harness.outcomes) == {"confirmed", "asked", "waiting"}
    for outcome in harness.outcomes.values():
        assert isinstance(outcome, NodeStopped)
        assert outcome.cause is cause


# -- reads that accept older data


def test_freshness_counts_from_request_time() -> None:
    """The time of the response does not matter: entries that were committed in between may be missing."""
    harness = Harness()
    reads = harness.reads
    assert reads.proven(0) is None
    harness.submit("a")
    (request_id,) = harness.out(100)
    assert reads.proven(0) is None
    reads.accepted(request_id, 7, 7)
    assert reads.proven(100) == 7
    assert reads.proven(101) is None


def test_reordered_response_keeps_freshness() -> None:
    """The later request has a newer confirmation."""
    harness = Harness()
    reads = harness.reads
    harness.submit("a")
    (first,) = harness.out(100)
    harness.submit("b")
    (second,) = harness.out(200)
    reads.accepted(second, 9, 9)
    reads.accepted(first, 7, 9)
    assert reads.proven(200) == 9
    assert reads.proven(201) is None


def test_retried_read_counts_from_first_attempt() -> None:
    """The response may belong to the first copy."""
    harness = Harness(retransmit_ns=50)
    reads = harness.reads
    harness.submit("a")
    (request_id,) = harness.out(100)
    reads.expire(150, lambda: "")
    assert harness.out(150) == [request_id]
    reads.accepted(request_id, 7, 7)
    assert reads.proven(100) == 7
    assert reads.proven(101) is None


def test_request_to_former_leader_gives_no_freshness() -> None:
    """The request to the previous leader has a number that is no longer used."""
    harness = Harness()
    reads = harness.reads
    harness.submit("a")
    (request_id,) = harness.out(100)
    reads.leader_changed()
    reads.accepted(request_id, 7, 7)
    assert reads.proven(0) is None


# -- leases


def test_6_4_1_lease_reads_use_separate_request() -> None:
    """Its response may arrive earlier. A repeated request has the same number."""
    harness = Harness(retransmit_ns=50)
    for name in "abcd":
        harness.submit(name, leased=name in "bd")
    strict, leased = harness.out(0)
    assert harness.sent == {strict: False, leased: True}
    harness.reads.accepted(leased, 5, 5)
    assert harness.outcomes == {"b": 5, "d": 5}
    harness.submit("e", leased=True)
    (later,) = harness.out(10)
    harness.expire(60)
    assert harness.out(60) == [strict, later]
    harness.reads.leader_changed()
    strict, leased = harness.out(70)
    assert harness.sent == {strict: False, leased: True}


def test_6_4_1_lease_read_gives_no_freshness() -> None:
    """A read that accepts older data must depend only on the clock of this node."""
    harness = Harness()
    harness.submit("a", leased=True)
    (leased,) = harness.out(100)
    harness.reads.accepted(leased, 7, 7)
    assert harness.outcomes == {"a": 7}
    assert harness.reads.proven(0) is None


def test_freshness_is_kept_until_next_commit():
    """A node that is cut off between a response and its entries can still answer stale reads."""
    harness = Harness()
    for now, index in (100, 7), (200, 9):
        harness.submit(str(now))
        (request_id,) = harness.out(now)
        harness.reads.accepted(request_id, index, 7)
    assert (harness.reads.proven(100), harness.reads.proven(200)) == (7, None)
    harness.reads.committed(9)
    assert harness.reads.proven(200) == 9


def test_callers_that_join_a_read_share_its_latest_deadline_and_count_as_pending(monkeypatch) -> None:
    monkeypatch.setattr(module, "PENDING_READS_MAX", 2)
    harness = Harness()
    first = harness.submit("a", 10)
    assert harness.reads.join(first, FAR)
    assert not harness.reads.join(first, FAR)
    assert harness.out(0) == [1]
    harness.expire(FAR // 2)
    harness.reads.accepted(1, 5, 5)
    assert harness.outcomes == {"a": 5}
    assert harness.reads.join(harness.submit("b"), FAR), "both places are free again"


def test_only_the_latest_unsent_read_can_be_joined() -> None:
    harness = Harness()
    first, second = harness.submit("a"), harness.submit("b")
    assert not harness.reads.join(first, FAR), "the caller would overtake an earlier one"
    assert harness.reads.join(second, FAR)
    assert harness.out(0) == [1]
    assert not harness.reads.join(second, FAR), "the answer may lack writes that a later caller must see"
