"""Tests of a session: proposals, the window, retries, conditions and deadlines. Each request has exactly one outcome."""

from __future__ import annotations

import pytest

from tests.session.proposer import FAR, Bench
from totora.core.batch import HEADER_BYTES, join_payloads
from totora.core.messages import RefusalReason
from totora.errors import (
    EntryTooLarge,
    LogMismatch,
    NodeStopped,
    NotLeader,
    OutcomeUnknown,
    Overloaded,
    RaftError,
    SessionExpired,
    Unavailable,
)
from totora.session import proposals as module
from totora.session.groups import Appended, Proposal
from totora.session.proposals import RENEW_NS, RETRY_NS
from totora.types import FAR_NS


def numbers(proposals: list[Proposal]) -> list[tuple[int, int]]:
    return [(proposal.sequence, proposal.count) for proposal in proposals]


# -- proposals


def test_queued_requests_are_merged() -> None:
    """The proposal is encoded once and its numbers count entries. Each request gets the index of its own entries."""
    bench = Bench()
    bench.submit("a", b"1", b"2")
    bench.submit("b")
    bench.submit("c", b"4")
    assert bench.proposals.pending == 3
    (proposal,) = bench.out(commit_index=7)
    assert (proposal.sequence, proposal.count, proposal.opened_at) == (1, 4, 7)
    assert proposal.body == join_payloads([b"1", b"2", b"b", b"4"])
    assert proposal.session != 0
    assert bench.out() == []
    bench.accept(proposal, 10, term=3)
    assert bench.outcomes == {"a": Appended(10, 3), "b": Appended(12, 3), "c": Appended(13, 3)}
    assert bench.proposals.pending == 0
    later = bench.one("d")
    assert (later.sequence, later.session, later.opened_at) == (5, proposal.session, 7), "the session goes on"


def test_proposal_fits_in_one_batch() -> None:
    """Two entries of 10 bytes with their lengths fit exactly. The third is in another proposal, in the same order."""
    bench = Bench(batch_limit_bytes=HEADER_BYTES + 2 * (10 + 4))
    for name in "abc":
        bench.submit(name, bytes(10))
    first, second = bench.out()
    assert numbers([first, second]) == [(1, 2), (3, 1)]
    assert len(first.body) + HEADER_BYTES == HEADER_BYTES + 28
    bench.submit("large", bytes(24))
    bench.submit("next", b"")
    assert numbers(bench.out()) == [(4, 1), (5, 1)], "one that fills a batch travels alone"


def test_window_matches_session_history(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PROPOSALS_IN_FLIGHT_MAX", 3)
    bench = Bench()
    proposals = [bench.one(name) for name in "abc"]
    bench.submit("d")
    bench.submit("e")
    assert bench.out() == []
    bench.accept(proposals[1], 3)
    assert bench.out() == [], "the oldest would be forgotten before it is answered"
    bench.accept(proposals[0], 2)
    assert numbers(bench.out()) == [(4, 2)]


# -- retries


def test_retry_changes_only_request_id() -> None:
    bench = Bench()
    proposal = bench.one("a")
    before = (
        proposal.session,
        proposal.sequence,
        proposal.count,
        proposal.body,
        proposal.opened_at,
        proposal.request_id,
    )
    bench.submit("b")
    bench.proposals.leader_changed()
    again, other = bench.out(commit_index=99)
    assert again is proposal
    after = again.session, again.sequence, again.count, again.body, again.opened_at, again.request_id
    assert after[:5] == before[:5]
    assert after[5] != before[5]
    assert other.sequence == 2, "what waited is not joined to what was handed over"
    bench.accept(proposal, 2, request_id=before[5])
    assert bench.outcomes == {}, "an answer to a former attempt is not the outcome"
    bench.accept(proposal, 2)
    bench.accept(proposal, 9)
    assert bench.outcomes == {"a": Appended(2, 1)}


def test_leader_change_resends_in_order() -> None:
    bench = Bench()
    proposals = [bench.one(name) for name in "abcd"]
    bench.accept(proposals[1], 3)
    bench.reject(proposals[0], "overloaded")
    bench.proposals.leader_changed()
    assert bench.out() == [proposals[0], proposals[2], proposals[3]], (
        "at once: the pause was the old leader's"
    )


@pytest.mark.parametrize("reason", ["not_leader", "overloaded", "late"])
def test_temporary_refusal_is_retried(reason: RefusalReason) -> None:
    bench = Bench()
    proposal = bench.one("a")
    assert bench.proposals.deadline() == FAR
    bench.reject(proposal, reason)
    bench.submit("b")
    assert bench.out() == [], "nothing overtakes it"
    assert bench.proposals.deadline() == RETRY_NS
    bench.pass_time(RETRY_NS - 1)
    assert bench.out() == []
    bench.pass_time(1)
    assert bench.proposals.deadline() == FAR
    assert numbers(bench.out()) == [(1, 1), (2, 1)]
    bench.accept(proposal, 2)
    assert bench.outcomes == {"a": Appended(2, 1)}


def test_proposals_after_refusal_are_resent_in_order() -> None:
    bench = Bench()
    one, two, three = (bench.one(name) for name in "abc")
    bench.reject(one, "overloaded")
    bench.reject(two, "gap", 1)
    bench.reject(three, "gap", 1)
    bench.pass_time(RETRY_NS)
    assert bench.out() == [one, two, three]


def test_gap_resends_earlier_proposal() -> None:
    """The first of three proposals was lost, over UDP or on a replaced link. It gets no response, and the others are refused.

    If the session repeated only the refused ones, they would always be refused again.
    """
    bench = Bench()
    done, lost, refused, under_way = (bench.one(name) for name in "abcd")
    bench.reject(refused, "gap", lost.sequence)
    bench.pass_time(RETRY_NS)
    assert bench.out() == [lost, refused, under_way]
    bench.accept(done, 2)
    assert bench.outcomes == {"a": Appended(2, 1)}, "what the leader has is not handed over again"


def test_stale_responses_are_ignored() -> None:
    bench = Bench()
    proposal = bench.one("a")
    bench.accept(proposal, 2)
    for reason in ("not_leader", "expired", "mismatch", "too_large"):
        bench.reject(proposal, reason)
    assert bench.outcomes == {"a": Appended(2, 1)}
    assert bench.one("b").session == proposal.session


def test_local_commit_resolves_proposal() -> None:
    """The batch contains its session and sequence numbers. Later or repeated responses of the leader change nothing."""
    bench = Bench()
    first = bench.one("a")
    bench.submit("b1", b"x", b"y")
    bench.submit("b2")
    (second,) = bench.out()
    assert bench.proposals.settled(second.session, second.sequence, 8, 2)
    assert bench.outcomes == {"b1": Appended(8, 2), "b2": Appended(10, 2)}
    assert bench.proposals.pending == 1
    assert not bench.proposals.settled(second.session, second.sequence, 8, 2)
    bench.accept(second, 8, 2)
    bench.reject(second, "not_leader")
    assert not bench.proposals.settled(first.session + 1, first.sequence, 7, 2)
    assert not bench.proposals.settled(0, 0, 1, 1)
    bench.proposals.leader_changed()
    (again,) = bench.out()
    assert again is first
    assert bench.proposals.settled(first.session, first.sequence, 7, 2)
    assert bench.outcomes["a"] == Appended(7, 2)
    assert bench.proposals.pending == 0


def test_local_commit_frees_window(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PROPOSALS_IN_FLIGHT_MAX", 2)
    bench = Bench()
    first = bench.one("a")
    bench.one("b")
    bench.submit("c")
    assert not bench.out()
    assert bench.proposals.settled(first.session, first.sequence, 7, 1)
    assert len(bench.out()) == 1


def test_lossy_transport_resends_unanswered_proposal() -> None:
    """If no leader can be reached, the deadline does not stay in the past."""
    bench = Bench(retransmit_ns=200)
    proposal = bench.one("a")
    assert bench.proposals.deadline() == 200
    bench.pass_time(199)
    assert bench.out() == []
    bench.pass_time(1)
    assert bench.proposals.deadline() == FAR
    assert bench.out() == [proposal]
    assert bench.proposals.deadline() == 400


def test_response_to_any_attempt_counts() -> None:
    """The round trip takes longer than the retry interval. The response to the first copy arrives after the third was sent."""
    bench = Bench(retransmit_ns=200)
    proposal = bench.one("a")
    first = proposal.request_id
    for _ in range(2):
        bench.pass_time(200)
        assert bench.out() == [proposal]
    bench.accept(proposal, 7, request_id=first)
    assert bench.outcomes == {"a": Appended(7, 1)}


# -- requests that are refused until their deadline


@pytest.mark.parametrize(
    ("reason", "kind"), [("not_leader", NotLeader), ("gap", NotLeader), ("overloaded", Overloaded)]
)
def test_refusal_until_timeout_has_no_effect(reason: RefusalReason, kind: type[RaftError]) -> None:
    """Each attempt was refused, so the request certainly has no effect. It is never sent again."""
    bench = Bench()
    bench.submit("a", deadline_ns=3 * RETRY_NS)
    (proposal,) = bench.out()
    bench.reject(proposal, reason, 1)
    bench.pass_time(RETRY_NS)
    assert bench.out() == [proposal]
    bench.reject(proposal, reason, 1)
    bench.pass_time(2 * RETRY_NS)
    assert bench.kind("a") is kind
    assert bench.out() == []
    assert bench.one("b").session != proposal.session


def test_refusal_after_appending_is_unknown():
    bench = Bench()
    bench.reject(bench.one("a", deadline_ns=10), "not_leader", appended=True)
    bench.proposals.expire(10, str)
    assert isinstance(bench.outcomes["a"], OutcomeUnknown)


def test_unanswered_attempt_makes_outcome_unknown() -> None:
    """The second attempt was refused, but a leader that crashed may have appended the first."""
    bench = Bench()
    bench.submit("a", deadline_ns=50)
    (proposal,) = bench.out()
    bench.proposals.leader_changed()
    assert bench.out() == [proposal]
    bench.reject(proposal, "not_leader")
    bench.pass_time(50)
    assert bench.kind("a") is OutcomeUnknown


def test_timed_out_proposal_with_successors_is_unknown() -> None:
    """The request is sent again because later ones depend on it, so it may still take effect."""
    bench = Bench()
    bench.submit("a", deadline_ns=50)
    (one,) = bench.out()
    two = bench.one("b")
    bench.reject(one, "not_leader")
    bench.reject(two, "gap", 1)
    bench.pass_time(50)
    assert bench.kind("a") is OutcomeUnknown
    bench.pass_time(RETRY_NS)
    assert bench.out() == [one, two]


def test_refusal_is_inconclusive_with_duplication() -> None:
    """A duplicate of the refused attempt may still be accepted."""
    bench = Bench(retransmit_ns=10**9)
    bench.submit("a", deadline_ns=50)
    (proposal,) = bench.out()
    bench.reject(proposal, "not_leader")
    bench.pass_time(50)
    assert bench.kind("a") is OutcomeUnknown


# -- expired sessions


def test_expired_first_attempt_uses_new_session() -> None:
    """The request certainly had no effect.

    The new session begins at the leader's commit index, otherwise it would be refused too.
    """
    bench = Bench()
    one, two = bench.one("a"), bench.one("b")
    bench.submit("c")
    bench.reject(one, "expired", 40)
    assert bench.out() == [], "no new session while the old one is under way"
    bench.reject(two, "expired", 50)
    assert bench.outcomes == {}
    bench.pass_time(RETRY_NS)
    (proposal,) = bench.out(commit_index=3)
    assert proposal.body == join_payloads([b"a", b"b", b"c"]), "in sending order"
    assert (proposal.sequence, proposal.opened_at) == (1, 50)
    assert proposal.session != one.session
    bench.accept(proposal, 60)
    assert bench.outcomes["c"] == Appended(62, 1)


def test_expired_retry_has_unknown_outcome() -> None:
    """The previous leader never responded."""
    bench = Bench()
    bench.one("a")
    bench.proposals.leader_changed()
    bench.submit("b")
    one, two = bench.out()
    bench.reject(one, "expired", 9)
    assert bench.kind("a") is SessionExpired
    bench.reject(two, "expired", 9)
    assert "b" not in bench.outcomes
    bench.pass_time(RETRY_NS)
    (proposal,) = bench.out()
    assert proposal.session != one.session


@pytest.mark.parametrize("late", [False, True], ids=["in time", "late"])
def test_expired_retry_uses_new_session_if_all_attempts_refused(late: bool) -> None:
    """The request certainly had no effect.

    late: the previous leader responds after the request was sent to another one.
    """
    bench = Bench()
    proposal = bench.one("a")
    former = proposal.request_id
    if not late:
        bench.reject(proposal, "not_leader")
    bench.proposals.leader_changed()
    assert bench.out() == [proposal]
    if late:
        bench.reject(proposal, "not_leader", request_id=former)
    bench.reject(proposal, "expired", 9)
    assert bench.outcomes == {}
    bench.pass_time(RETRY_NS)
    (again,) = bench.out()
    assert (again.session != proposal.session, again.body) == (True, proposal.body)


def test_refusal_by_former_leader_after_append_is_inconclusive() -> None:
    """The entry may still be committed."""
    bench = Bench()
    proposal = bench.one("a")
    former = proposal.request_id
    bench.proposals.leader_changed()
    assert bench.out() == [proposal]
    bench.reject(proposal, "not_leader", request_id=former, appended=True)
    bench.reject(proposal, "expired", 9)
    assert bench.kind("a") is SessionExpired


def test_idle_session_is_renewed_despite_other_requests() -> None:
    """Each read also checks for requests to send. This must not count as use of the session."""
    bench = Bench()
    proposal = bench.one("a")
    bench.accept(proposal, 2)
    for _ in range(5):
        bench.pass_time(RENEW_NS // 4)
        assert bench.out() == []
    assert bench.one("b").session != proposal.session


def test_expired_is_unknown_with_duplicating_transport() -> None:
    """A datagram may have been appended before the session expired, and then a duplicate is refused.

    The refusal proves nothing.
    """
    bench = Bench(retransmit_ns=10**9)
    proposal = bench.one("a")
    bench.reject(proposal, "expired", 9)
    assert bench.kind("a") is SessionExpired


def test_expired_is_unknown_with_duplicating_relay() -> None:
    bench = Bench()
    proposal = bench.one("a")
    bench.reject(proposal, "expired", 9, appended=True)
    assert bench.kind("a") is SessionExpired


def test_new_session_omits_timed_out_requests() -> None:
    bench = Bench()
    bench.submit("a", deadline_ns=10)
    bench.submit("b")
    (proposal,) = bench.out()
    bench.pass_time(10)
    bench.reject(proposal, "expired", 9)
    bench.pass_time(RETRY_NS)
    (again,) = bench.out()
    assert again.body == join_payloads([b"b"])
    assert bench.kind("a") is OutcomeUnknown


# -- conditions


def test_conditional_proposal_is_sent_alone() -> None:
    bench = Bench()
    bench.submit("a")
    bench.submit("if", condition=(2, 1))
    bench.submit("b")
    bench.submit("c")
    (first,) = bench.out()
    assert first.count == 1
    assert bench.out() == []
    bench.accept(first, 2)
    (conditional,) = bench.out()
    assert (conditional.sequence, conditional.condition) == (2, (2, 1))
    assert bench.out() == []
    bench.accept(conditional, 3)
    (rest,) = bench.out()
    assert (rest.sequence, rest.count) == (3, 2)


def test_mismatch_reuses_sequence_numbers() -> None:
    """The refused entries will never be in the log. A gap in the numbers would block the session."""
    bench = Bench()
    bench.accept(bench.one("a"), 2)
    bench.submit("if", condition=(2, 1))
    bench.submit("b")
    (conditional,) = bench.out()
    bench.reject(conditional, "mismatch", 5, 1)
    mismatch = bench.outcomes["if"]
    assert isinstance(mismatch, LogMismatch)
    assert (mismatch.last_index, mismatch.last_term) == (5, 1)
    (proposal,) = bench.out()
    assert (proposal.session, proposal.sequence) == (conditional.session, 2)


def test_future_condition_does_not_reuse_sequence_numbers() -> None:
    """A delayed duplicate may be appended after its last entry exists.

    Another request with the same numbers would be mistaken for it.
    """
    bench = Bench()
    bench.submit("if", condition=(9, 1))
    (conditional,) = bench.out()
    bench.reject(conditional, "mismatch", 5, 1)
    assert bench.kind("if") is LogMismatch
    assert bench.one("b").session != conditional.session


# -- deadlines


def test_only_unsent_requests_are_unavailable() -> None:
    bench = Bench()
    bench.submit("handed", deadline_ns=50)
    (proposal,) = bench.out()
    bench.submit("if", condition=(1, 1), deadline_ns=50)
    assert bench.out() == []
    bench.submit("patient", deadline_ns=60)
    bench.pass_time(49)
    assert bench.outcomes == {}
    bench.pass_time(1)
    unavailable = bench.outcomes["if"]
    assert isinstance(unavailable, Unavailable)
    assert unavailable.why == "no leader"
    assert bench.kind("handed") is OutcomeUnknown
    assert "no leader" in str(bench.outcomes["handed"])
    assert bench.proposals.deadline() == 60
    bench.accept(proposal, 2)
    bench.pass_time(10)
    assert bench.kind("patient") is Unavailable
    assert bench.proposals.deadline() == FAR_NS
    assert bench.proposals.pending == 0


def test_abandoned_proposals_are_resent_for_successors() -> None:
    """Without the abandoned proposals the session would have a gap."""
    bench = Bench()
    bench.submit("a", deadline_ns=50)
    (one,) = bench.out()
    two = bench.one("b")
    bench.pass_time(50)
    assert bench.kind("a") is OutcomeUnknown
    assert one.abandoned
    assert not two.abandoned
    bench.proposals.leader_changed()
    assert bench.out() == [one, two]
    assert bench.patience_ns == {FAR}
    bench.accept(one, 2)
    bench.accept(two, 3)
    assert bench.outcomes["b"] == Appended(3, 1)
    assert bench.one("c").session == one.session


def test_session_is_dropped_without_waiters() -> None:
    bench = Bench()
    bench.submit("a", deadline_ns=50)
    bench.submit("b", deadline_ns=60)
    (one,) = bench.out()
    bench.submit("c", condition=(0, 0))
    bench.pass_time(50)
    assert bench.out() == []
    bench.pass_time(10)
    bench.accept(one, 2)
    assert bench.kind("b") is OutcomeUnknown
    (proposal,) = bench.out(commit_index=4)
    assert proposal.session != one.session
    assert (proposal.sequence, proposal.opened_at) == (1, 4)
    assert bench.patience_ns == {FAR}


def test_mixed_short_and_long_timeouts() -> None:
    bench = Bench()
    for number in range(100):
        bench.submit(f"{number}", deadline_ns=50 if number % 2 else FAR)
    bench.pass_time(50)
    assert len(bench.outcomes) == 50
    (proposal,) = bench.out()
    assert proposal.body == join_payloads([b"%d" % number for number in range(0, 100, 2)])


# -- limits


def test_pending_requests_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PENDING_PROPOSALS_MAX", 2)
    bench = Bench()
    proposal = bench.one("a")
    bench.submit("b")
    with pytest.raises(Overloaded, match="2 requests"):
        bench.submit("c")
    bench.accept(proposal, 2)
    bench.submit("c")


def test_pending_bytes_are_bounded_but_one_request_always_fits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PENDING_BYTES_MAX", 100)
    bench = Bench()
    bench.submit("a", bytes(200), deadline_ns=10)
    with pytest.raises(Overloaded, match="100 bytes of requests"):
        bench.submit("b")
    bench.pass_time(10)
    bench.submit("b", bytes(90))
    with pytest.raises(Overloaded):
        bench.submit("c", bytes(3))
    bench.submit("d", bytes(2))


def test_leader_with_smaller_batch_limit() -> None:
    """The settings of a client allow larger batches than those of the cluster.

    A large entry fails, and joined requests are sent in smaller batches.
    """
    bench = Bench()
    before = bench.one("before")
    bench.submit("a", bytes(60))
    bench.submit("large", bytes(101))
    bench.submit("b", bytes(60))
    (proposal,) = bench.out()
    behind = bench.one("behind")
    bench.submit("waiting")
    bench.reject(proposal, "too_large", HEADER_BYTES + 104)
    error = bench.outcomes["large"]
    assert isinstance(error, EntryTooLarge)
    assert (error.size_bytes, error.limit) == (105, 104)
    assert bench.out() == [], "the old session comes to its end first"
    bench.reject(behind, "gap", proposal.sequence)
    bench.accept(before, 2)
    bench.pass_time(RETRY_NS)
    proposals = bench.out()
    assert [
        (proposal.session == before.session, proposal.sequence, proposal.count) for proposal in proposals
    ] == [
        (False, 1, 1),
        (False, 2, 3),
    ]
    bench.accept(proposals[0], 3)
    bench.accept(proposals[1], 4)
    assert bench.outcomes["behind"] == Appended(5, 1)
    assert bench.outcomes["waiting"] == Appended(6, 1)


def test_too_large_after_earlier_attempt_is_unknown() -> None:
    """The previous leader may have appended the request and the ones after it."""
    bench = Bench()
    proposal, behind = bench.one("a"), bench.one("b")
    bench.proposals.leader_changed()
    bench.out()
    bench.reject(proposal, "too_large", HEADER_BYTES + 4)
    assert bench.kind("a") is OutcomeUnknown
    assert bench.kind("b") is OutcomeUnknown
    assert bench.one("c").session != behind.session


# -- stopping


def test_stop_resolves_pending_requests() -> None:
    """This also applies if a callback submits another request during the stop."""
    bench = Bench()
    proposal = bench.one("handed")
    bench.submit("waiting")
    cause = OSError("disk")
    bench.proposals.submit([b"x"], None, FAR, lambda _: bench.submit("too late"))
    bench.proposals.stop(cause)
    assert bench.kind("handed") is OutcomeUnknown
    stopped = bench.outcomes["waiting"]
    assert isinstance(stopped, NodeStopped)
    assert stopped.cause is cause
    bench.accept(proposal, 2)


def test_callback_can_submit_again() -> None:
    """The callback `resolve` submits another request when the first one is accepted, refused permanently, or late."""
    bench = Bench()

    def ask_again(outcome: Appended | RaftError) -> None:
        bench.submit(f"after {type(outcome).__name__}")

    bench.proposals.submit([b"x"], None, FAR, ask_again)
    (proposal,) = bench.out()
    bench.accept(proposal, 2)
    bench.proposals.submit([b"x"], None, 10, ask_again)
    bench.out()
    bench.pass_time(10)
    bench.proposals.submit([b"x"], (9, 9), 20, ask_again)
    bench.pass_time(10)
    (proposal,) = bench.out()
    assert proposal.count == 2
    assert proposal.body == join_payloads([b"after OutcomeUnknown", b"after Unavailable"])
