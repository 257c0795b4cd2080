"""Tests of a session: proposals, the window, retries, conditions and deadlines. Each request has exactly one outcome."""

import pytest

from tests.raft.session.proposer import FAR, Harness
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
from totora.raft.core.batch import HEADER_BYTES, join_payloads
from totora.raft.core.messages import RefusalReason
from totora.raft.session import proposals as module
from totora.raft.session.groups import Appended, Proposal
from totora.raft.session.proposals import RENEW_NS, RETRY_NS
from totora.types import FAR_NS


def numbers(proposals: list[Proposal]) -> list[tuple[int, int]]:
    return [(proposal.sequence, proposal.count) for proposal in proposals]


# -- proposals


def test_queued_requests_are_merged() -> None:
    """The proposal is encoded once and its numbers count entries. Each request gets the index of its own entries."""
    harness = Harness()
    harness.submit("a", b"1", b"2")
    harness.submit("b")
    harness.submit("c", b"4")
    assert harness.proposals.pending == 3
    (proposal,) = harness.out(commit_index=7)
    assert (proposal.sequence, proposal.count, proposal.opened_at) == (1, 4, 7)
    assert proposal.body == join_payloads([b"1", b"2", b"b", b"4"])
    assert proposal.session != 0
    assert harness.out() == []
    harness.accept(proposal, 10, term=3)
    assert harness.outcomes == {"a": Appended(10, 3), "b": Appended(12, 3), "c": Appended(13, 3)}
    assert harness.proposals.pending == 0
    later = harness.one("d")
    assert (later.sequence, later.session, later.opened_at) == (5, proposal.session, 7), "the session goes on"


def test_rest_of_a_proposal_can_be_sent_without_new_requests() -> None:
    harness = Harness(has_calls=True)
    assert harness.proposals.outgoing_rest(harness.now) == []
    for name in "abc":
        harness.submit(name)
    (proposal,) = harness.out()
    harness.submit("new")
    assert harness.proposals.outgoing_rest(harness.now) == []
    harness.proposals.accepted(proposal.request_id, 10, 1, count=1)
    assert harness.outcomes == {"a": Appended(10, 1)}
    (rest,) = harness.proposals.outgoing_rest(harness.now)
    assert (rest.sequence, rest.body) == (2, join_payloads([b"b", b"c"]))
    assert harness.proposals.outgoing_rest(harness.now) == [], "it is sent once"


def test_proposal_fits_in_one_batch() -> None:
    """Two entries of 10 bytes with their lengths fit exactly. The third is in another proposal, in the same order."""
    harness = Harness(batch_limit_bytes=HEADER_BYTES + 2 * (10 + 4))
    for name in "abc":
        harness.submit(name, bytes(10))
    first, second = harness.out()
    assert numbers([first, second]) == [(1, 2), (3, 1)]
    assert len(first.body) + HEADER_BYTES == HEADER_BYTES + 28
    harness.submit("large", bytes(24))
    harness.submit("next", b"")
    assert numbers(harness.out()) == [(4, 1), (5, 1)], "one that fills a batch travels alone"


def test_window_matches_session_history(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PROPOSALS_IN_FLIGHT_MAX", 3)
    harness = Harness()
    proposals = [harness.one(name) for name in "abc"]
    harness.submit("d")
    harness.submit("e")
    assert harness.out() == []
    harness.accept(proposals[1], 3)
    assert harness.out() == [], "the oldest would be forgotten before it is answered"
    harness.accept(proposals[0], 2)
    assert numbers(harness.out()) == [(4, 2)]


# -- retries


def test_retry_changes_only_request_id() -> None:
    harness = Harness()
    proposal = harness.one("a")
    before = (
        proposal.session,
        proposal.sequence,
        proposal.count,
        proposal.body,
        proposal.opened_at,
        proposal.request_id,
    )
    harness.submit("b")
    harness.proposals.leader_changed()
    again, other = harness.out(commit_index=99)
    assert again is proposal
    after = again.session, again.sequence, again.count, again.body, again.opened_at, again.request_id
    assert after[:5] == before[:5]
    assert after[5] != before[5]
    assert other.sequence == 2, "what waited is not joined to what was handed over"
    harness.accept(proposal, 2, request_id=before[5])
    assert harness.outcomes == {}, "an answer to a former attempt is not the outcome"
    harness.accept(proposal, 2)
    harness.accept(proposal, 9)
    assert harness.outcomes == {"a": Appended(2, 1)}


def test_leader_change_resends_in_order() -> None:
    harness = Harness()
    proposals = [harness.one(name) for name in "abcd"]
    harness.accept(proposals[1], 3)
    harness.reject(proposals[0], "overloaded")
    harness.proposals.leader_changed()
    assert harness.out() == [proposals[0], proposals[2], proposals[3]], (
        "at once: the pause was the old leader's"
    )


@pytest.mark.parametrize("reason", ["not_leader", "overloaded", "late"])
def test_temporary_refusal_is_retried(reason: RefusalReason) -> None:
    harness = Harness()
    proposal = harness.one("a")
    assert harness.proposals.deadline() == FAR
    harness.reject(proposal, reason)
    harness.submit("b")
    assert harness.out() == [], "nothing overtakes it"
    assert harness.proposals.deadline() == RETRY_NS
    harness.pass_time(RETRY_NS - 1)
    assert harness.out() == []
    harness.pass_time(1)
    assert harness.proposals.deadline() == FAR
    assert numbers(harness.out()) == [(1, 1), (2, 1)]
    harness.accept(proposal, 2)
    assert harness.outcomes == {"a": Appended(2, 1)}


def test_proposals_after_refusal_are_resent_in_order() -> None:
    harness = Harness()
    one, two, three = (harness.one(name) for name in "abc")
    harness.reject(one, "overloaded")
    harness.reject(two, "gap", 1)
    harness.reject(three, "gap", 1)
    harness.pass_time(RETRY_NS)
    assert harness.out() == [one, two, three]


def test_gap_resends_earlier_proposal() -> None:
    """The first of three proposals was lost, over UDP or on a replaced link. It gets no response, and the others are refused.

    If the session repeated only the refused ones, they would always be refused again.
    """
    harness = Harness()
    done, lost, refused, in_flight = (harness.one(name) for name in "abcd")
    harness.reject(refused, "gap", lost.sequence)
    harness.pass_time(RETRY_NS)
    assert harness.out() == [lost, refused, in_flight]
    harness.accept(done, 2)
    assert harness.outcomes == {"a": Appended(2, 1)}, "what the leader has is not handed over again"


def test_stale_responses_are_ignored() -> None:
    harness = Harness()
    proposal = harness.one("a")
    harness.accept(proposal, 2)
    for reason in ("not_leader", "expired", "mismatch", "too_large"):
        harness.reject(proposal, reason)
    assert harness.outcomes == {"a": Appended(2, 1)}
    assert harness.one("b").session == proposal.session


def test_local_commit_resolves_proposal() -> None:
    """The batch contains its session and sequence numbers. Later or repeated responses of the leader change nothing."""
    harness = Harness()
    first = harness.one("a")
    harness.submit("b1", b"x", b"y")
    harness.submit("b2")
    (second,) = harness.out()
    assert harness.proposals.settled(second.session, second.sequence, 8, 2)
    assert harness.outcomes == {"b1": Appended(8, 2), "b2": Appended(10, 2)}
    assert harness.proposals.pending == 1
    assert not harness.proposals.settled(second.session, second.sequence, 8, 2)
    harness.accept(second, 8, 2)
    harness.reject(second, "not_leader")
    assert not harness.proposals.settled(first.session + 1, first.sequence, 7, 2)
    assert not harness.proposals.settled(0, 0, 1, 1)
    harness.proposals.leader_changed()
    (again,) = harness.out()
    assert again is first
    assert harness.proposals.settled(first.session, first.sequence, 7, 2)
    assert harness.outcomes["a"] == Appended(7, 2)
    assert harness.proposals.pending == 0


def test_local_commit_frees_window(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PROPOSALS_IN_FLIGHT_MAX", 2)
    harness = Harness()
    first = harness.one("a")
    harness.one("b")
    harness.submit("c")
    assert not harness.out()
    assert harness.proposals.settled(first.session, first.sequence, 7, 1)
    assert len(harness.out()) == 1


def test_lossy_transport_resends_unanswered_proposal() -> None:
    """If no leader can be reached, the deadline does not stay in the past."""
    harness = Harness(retransmit_ns=200)
    proposal = harness.one("a")
    assert harness.proposals.deadline() == 200
    harness.pass_time(199)
    assert harness.out() == []
    harness.pass_time(1)
    assert harness.proposals.deadline() == FAR
    assert harness.out() == [proposal]
    assert harness.proposals.deadline() == 400


def test_response_to_any_attempt_counts() -> None:
    """The round trip takes longer than the retry interval. The response to the first copy arrives after the third was sent."""
    harness = Harness(retransmit_ns=200)
    proposal = harness.one("a")
    first = proposal.request_id
    for _ in range(2):
        harness.pass_time(200)
        assert harness.out() == [proposal]
    harness.accept(proposal, 7, request_id=first)
    assert harness.outcomes == {"a": Appended(7, 1)}


# -- requests that are refused until their deadline


@pytest.mark.parametrize(
    ("reason", "kind"), [("not_leader", NotLeader), ("gap", NotLeader), ("overloaded", Overloaded)]
)
def test_refusal_until_timeout_has_no_effect(reason: RefusalReason, kind: type[RaftError]) -> None:
    """Each attempt was refused, so the request certainly has no effect. It is never sent again."""
    harness = Harness()
    harness.submit("a", deadline_ns=3 * RETRY_NS)
    (proposal,) = harness.out()
    harness.reject(proposal, reason, 1)
    harness.pass_time(RETRY_NS)
    assert harness.out() == [proposal]
    harness.reject(proposal, reason, 1)
    harness.pass_time(2 * RETRY_NS)
    assert harness.kind("a") is kind
    assert harness.out() == []
    assert harness.one("b").session != proposal.session


def test_refusal_after_appending_is_unknown():
    harness = Harness()
    harness.reject(harness.one("a", deadline_ns=10), "not_leader", appended=True)
    harness.proposals.expire(10, str)
    assert isinstance(harness.outcomes["a"], OutcomeUnknown)


def test_unanswered_attempt_makes_outcome_unknown() -> None:
    """The second attempt was refused, but a leader that crashed may have appended the first."""
    harness = Harness()
    harness.submit("a", deadline_ns=50)
    (proposal,) = harness.out()
    harness.proposals.leader_changed()
    assert harness.out() == [proposal]
    harness.reject(proposal, "not_leader")
    harness.pass_time(50)
    assert harness.kind("a") is OutcomeUnknown


def test_timed_out_proposal_with_successors_is_unknown() -> None:
    """The request is sent again because later ones depend on it, so it may still take effect."""
    harness = Harness()
    harness.submit("a", deadline_ns=50)
    (one,) = harness.out()
    two = harness.one("b")
    harness.reject(one, "not_leader")
    harness.reject(two, "gap", 1)
    harness.pass_time(50)
    assert harness.kind("a") is OutcomeUnknown
    harness.pass_time(RETRY_NS)
    assert harness.out() == [one, two]


def test_refusal_is_inconclusive_with_duplication() -> None:
    """A duplicate of the refused attempt may still be accepted."""
    harness = Harness(retransmit_ns=10**9)
    harness.submit("a", deadline_ns=50)
    (proposal,) = harness.out()
    harness.reject(proposal, "not_leader")
    harness.pass_time(50)
    assert harness.kind("a") is OutcomeUnknown


# -- expired sessions


def test_expired_first_attempt_uses_new_session() -> None:
    """The request certainly had no effect.

    The new session begins at the leader's commit index, otherwise it would be refused too.
    """
    harness = Harness()
    one, two = harness.one("a"), harness.one("b")
    harness.submit("c")
    harness.reject(one, "expired", 40)
    assert harness.out() == [], "no new session while the old one is under way"
    harness.reject(two, "expired", 50)
    assert harness.outcomes == {}
    harness.pass_time(RETRY_NS)
    (proposal,) = harness.out(commit_index=3)
    assert proposal.body == join_payloads([b"a", b"b", b"c"]), "in sending order"
    assert (proposal.sequence, proposal.opened_at) == (1, 50)
    assert proposal.session != one.session
    harness.accept(proposal, 60)
    assert harness.outcomes["c"] == Appended(62, 1)


def test_expired_retry_has_unknown_outcome() -> None:
    """The previous leader never responded."""
    harness = Harness()
    harness.one("a")
    harness.proposals.leader_changed()
    harness.submit("b")
    one, two = harness.out()
    harness.reject(one, "expired", 9)
    assert harness.kind("a") is SessionExpired
    harness.reject(two, "expired", 9)
    assert "b" not in harness.outcomes
    harness.pass_time(RETRY_NS)
    (proposal,) = harness.out()
    assert proposal.session != one.session


@pytest.mark.parametrize("late", [False, True], ids=["in time", "late"])
def test_expired_retry_uses_new_session_if_all_attempts_refused(late: bool) -> None:
    """The request certainly had no effect.

    late: the previous leader responds after the request was sent to another one.
    """
    harness = Harness()
    proposal = harness.one("a")
    former = proposal.request_id
    if not late:
        harness.reject(proposal, "not_leader")
    harness.proposals.leader_changed()
    assert harness.out() == [proposal]
    if late:
        harness.reject(proposal, "not_leader", request_id=former)
    harness.reject(proposal, "expired", 9)
    assert harness.outcomes == {}
    harness.pass_time(RETRY_NS)
    (again,) = harness.out()
    assert (again.session != proposal.session, again.body) == (True, proposal.body)


def test_refusal_by_former_leader_after_append_is_inconclusive() -> None:
    """The entry may still be committed."""
    harness = Harness()
    proposal = harness.one("a")
    former = proposal.request_id
    harness.proposals.leader_changed()
    assert harness.out() == [proposal]
    harness.reject(proposal, "not_leader", request_id=former, appended=True)
    harness.reject(proposal, "expired", 9)
    assert harness.kind("a") is SessionExpired


def test_idle_session_is_renewed_despite_other_requests() -> None:
    """Each read also checks for requests to send. This must not count as use of the session."""
    harness = Harness()
    proposal = harness.one("a")
    harness.accept(proposal, 2)
    for _ in range(5):
        harness.pass_time(RENEW_NS // 4)
        assert harness.out() == []
    assert harness.one("b").session != proposal.session


def test_expired_is_unknown_with_duplicating_transport() -> None:
    """A datagram may have been appended before the session expired, and then a duplicate is refused.

    The refusal proves nothing.
    """
    harness = Harness(retransmit_ns=10**9)
    proposal = harness.one("a")
    harness.reject(proposal, "expired", 9)
    assert harness.kind("a") is SessionExpired


def test_expired_is_unknown_with_duplicating_relay() -> None:
    harness = Harness()
    proposal = harness.one("a")
    harness.reject(proposal, "expired", 9, appended=True)
    assert harness.kind("a") is SessionExpired


def test_new_session_omits_timed_out_requests() -> None:
    harness = Harness()
    harness.submit("a", deadline_ns=10)
    harness.submit("b")
    (proposal,) = harness.out()
    harness.pass_time(10)
    harness.reject(proposal, "expired", 9)
    harness.pass_time(RETRY_NS)
    (again,) = harness.out()
    assert again.body == join_payloads([b"b"])
    assert harness.kind("a") is OutcomeUnknown


# -- conditions


def test_conditional_proposal_is_sent_alone() -> None:
    harness = Harness()
    harness.submit("a")
    harness.submit("if", condition=(2, 1))
    harness.submit("b")
    harness.submit("c")
    (first,) = harness.out()
    assert first.count == 1
    assert harness.out() == []
    harness.accept(first, 2)
    (conditional,) = harness.out()
    assert (conditional.sequence, conditional.condition) == (2, (2, 1))
    assert harness.out() == []
    harness.accept(conditional, 3)
    (rest,) = harness.out()
    assert (rest.sequence, rest.count) == (3, 2)


def test_mismatch_reuses_sequence_numbers() -> None:
    """The refused entries will never be in the log. A gap in the numbers would block the session."""
    harness = Harness()
    harness.accept(harness.one("a"), 2)
    harness.submit("if", condition=(2, 1))
    harness.submit("b")
    (conditional,) = harness.out()
    harness.reject(conditional, "mismatch", 5, 1)
    mismatch = harness.outcomes["if"]
    assert isinstance(mismatch, LogMismatch)
    assert (mismatch.last_index, mismatch.last_term) == (5, 1)
    (proposal,) = harness.out()
    assert (proposal.session, proposal.sequence) == (conditional.session, 2)


def test_future_condition_does_not_reuse_sequence_numbers() -> None:
    """A delayed duplicate may be appended after its last entry exists.

    Another request with the same numbers would be mistaken for it.
    """
    harness = Harness()
    harness.submit("if", condition=(9, 1))
    (conditional,) = harness.out()
    harness.reject(conditional, "mismatch", 5, 1)
    assert harness.kind("if") is LogMismatch
    assert harness.one("b").session != conditional.session


# -- deadlines


def test_only_unsent_requests_are_unavailable() -> None:
    harness = Harness()
    harness.submit("handed", deadline_ns=50)
    (proposal,) = harness.out()
    harness.submit("if", condition=(1, 1), deadline_ns=50)
    assert harness.out() == []
    harness.submit("patient", deadline_ns=60)
    harness.pass_time(49)
    assert harness.outcomes == {}
    harness.pass_time(1)
    unavailable = harness.outcomes["if"]
    assert isinstance(unavailable, Unavailable)
    assert unavailable.why == "no leader"
    assert harness.kind("handed") is OutcomeUnknown
    assert "no leader" in str(harness.outcomes["handed"])
    assert harness.proposals.deadline() == 60
    harness.accept(proposal, 2)
    harness.pass_time(10)
    assert harness.kind("patient") is Unavailable
    assert harness.proposals.deadline() == FAR_NS
    assert harness.proposals.pending == 0


def test_abandoned_proposals_are_resent_for_successors() -> None:
    """Without the abandoned proposals the session would have a gap."""
    harness = Harness()
    harness.submit("a", deadline_ns=50)
    (one,) = harness.out()
    two = harness.one("b")
    harness.pass_time(50)
    assert harness.kind("a") is OutcomeUnknown
    assert one.abandoned
    assert not two.abandoned
    harness.proposals.leader_changed()
    assert harness.out() == [one, two]
    assert harness.deadlines_ns == {FAR}
    harness.accept(one, 2)
    harness.accept(two, 3)
    assert harness.outcomes["b"] == Appended(3, 1)
    assert harness.one("c").session == one.session


def test_session_is_dropped_without_waiters() -> None:
    harness = Harness()
    harness.submit("a", deadline_ns=50)
    harness.submit("b", deadline_ns=60)
    (one,) = harness.out()
    harness.submit("c", condition=(0, 0))
    harness.pass_time(50)
    assert harness.out() == []
    harness.pass_time(10)
    harness.accept(one, 2)
    assert harness.kind("b") is OutcomeUnknown
    (proposal,) = harness.out(commit_index=4)
    assert proposal.session != one.session
    assert (proposal.sequence, proposal.opened_at) == (1, 4)
    assert harness.deadlines_ns == {FAR}


def test_mixed_short_and_long_timeouts() -> None:
    harness = Harness()
    for number in range(100):
        harness.submit(f"{number}", deadline_ns=50 if number % 2 else FAR)
    harness.pass_time(50)
    assert len(harness.outcomes) == 50
    (proposal,) = harness.out()
    assert proposal.body == join_payloads([b"%d" % number for number in range(0, 100, 2)])


# -- limits


def test_pending_requests_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PENDING_PROPOSALS_MAX", 2)
    harness = Harness()
    proposal = harness.one("a")
    harness.submit("b")
    with pytest.raises(Overloaded, match="2 requests"):
        harness.submit("c")
    harness.accept(proposal, 2)
    harness.submit("c")


def test_pending_bytes_are_bounded_but_one_request_always_fits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PENDING_BYTES_MAX", 100)
    harness = Harness()
    harness.submit("a", bytes(200), deadline_ns=10)
    with pytest.raises(Overloaded, match="100 bytes of requests"):
        harness.submit("b")
    harness.pass_time(10)
    harness.submit("b", bytes(90))
    with pytest.raises(Overloaded):
        harness.submit("c", bytes(3))
    harness.submit("d", bytes(2))


def test_leader_with_smaller_batch_limit() -> None:
    """The settings of a client allow larger batches than those of the cluster.

    A large entry fails, and joined requests are sent in smaller batches.
    """
    harness = Harness()
    before = harness.one("before")
    harness.submit("a", bytes(60))
    harness.submit("large", bytes(101))
    harness.submit("b", bytes(60))
    (proposal,) = harness.out()
    behind = harness.one("behind")
    harness.submit("waiting")
    harness.reject(proposal, "too_large", HEADER_BYTES + 104)
    error = harness.outcomes["large"]
    assert isinstance(error, EntryTooLarge)
    assert (error.size_bytes, error.limit) == (105, 104)
    assert harness.out() == [], "the old session comes to its end first"
    harness.reject(behind, "gap", proposal.sequence)
    harness.accept(before, 2)
    harness.pass_time(RETRY_NS)
    proposals = harness.out()
    assert [
        (proposal.session == before.session, proposal.sequence, proposal.count) for proposal in proposals
    ] == [
        (False, 1, 1),
        (False, 2, 3),
    ]
    harness.accept(proposals[0], 3)
    harness.accept(proposals[1], 4)
    assert harness.outcomes["behind"] == Appended(5, 1)
    assert harness.outcomes["waiting"] == Appended(6, 1)


def test_too_large_after_earlier_attempt_is_unknown() -> None:
    """The previous leader may have appended the request and the ones after it."""
    harness = Harness()
    proposal, behind = harness.one("a"), harness.one("b")
    harness.proposals.leader_changed()
    harness.out()
    harness.reject(proposal, "too_large", HEADER_BYTES + 4)
    assert harness.kind("a") is OutcomeUnknown
    assert harness.kind("b") is OutcomeUnknown
    assert harness.one("c").session != behind.session


# -- stopping


def test_stop_resolves_pending_requests() -> None:
    """This also applies if a callback submits another request during the stop."""
    harness = Harness()
    proposal = harness.one("handed")
    harness.submit("waiting")
    cause = OSError("disk")
    harness.proposals.submit([b"x"], None, FAR, lambda _: harness.submit("too late"))
    harness.proposals.stop(cause)
    assert harness.kind("handed") is OutcomeUnknown
    stopped = harness.outcomes["waiting"]
    assert isinstance(stopped, NodeStopped)
    assert stopped.cause is cause
    harness.accept(proposal, 2)


def test_callback_can_submit_again() -> None:
    """The callback `resolve` submits another request when the first one is accepted, refused permanently, or late."""
    harness = Harness()

    def ask_again(outcome: Appended | RaftError) -> None:
        harness.submit(f"after {type(outcome).__name__}")

    harness.proposals.submit([b"x"], None, FAR, ask_again)
    (proposal,) = harness.out()
    harness.accept(proposal, 2)
    harness.proposals.submit([b"x"], None, 10, ask_again)
    harness.out()
    harness.pass_time(10)
    harness.proposals.submit([b"x"], (9, 9), 20, ask_again)
    harness.pass_time(10)
    (proposal,) = harness.out()
    assert proposal.count == 2
    assert proposal.body == join_payloads([b"after OutcomeUnknown", b"after Unavailable"])
