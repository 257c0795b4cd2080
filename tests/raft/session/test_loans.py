"""Tests of a session that lends its next numbers to a caller, which makes the first attempt (docs/design/network.md)."""

import pytest

from tests.raft.session.proposer import FAR, Harness
from totora.errors import OutcomeUnknown, RaftError
from totora.raft.session.groups import Appended
from totora.raft.session.proposals import RENEW_NS, Position


@pytest.fixture
def h() -> Harness:
    """Return an idle session whose first entry is committed."""
    h = Harness()
    h.accept(h.one("first"), 1)
    return h


def lend(h: Harness) -> Position:
    position = h.proposals.position(h.now)
    assert position is not None
    return position


def test_only_an_open_and_idle_session_lends_its_position() -> None:
    h = Harness()
    assert h.proposals.position(0) is None
    h.accept(h.one("first"), 1)
    assert lend(h).sequence == 2
    assert h.proposals.position(RENEW_NS + 1) is None
    h.submit("second")
    assert h.proposals.position(0) is None
    h.out()
    assert h.proposals.position(0) is None


def test_session_continues_after_the_entries_of_the_caller(h: Harness) -> None:
    """These entries also count as use of the session, so it is not renewed."""
    position = lend(h)
    h.proposals.resume(position.after(5).after(RENEW_NS))
    h.now = 2 * RENEW_NS
    proposal = h.one("next")
    assert (proposal.session, proposal.sequence) == (position.session, 4)


def test_adopted_attempt_is_not_sent_again_at_once(h: Harness) -> None:
    position, outcomes = lend(h), list[Appended | RaftError]()
    attempt = position.call(2, b"lent", FAR)
    h.proposals.resume(position)
    h.proposals.adopt(b"lent", 10, FAR + 20, outcomes.append)
    assert h.proposals.outgoing(20, 1) == []
    h.proposals.accepted(attempt.request_id, 7, 1)
    assert outcomes == [Appended(7, 1)]


def test_answer_to_the_attempt_of_the_caller_counts(h: Harness) -> None:
    outcomes: list[Appended | RaftError] = []
    h.proposals.resume(lend(h))
    h.proposals.adopt(b"lent", 0, FAR, outcomes.append)
    assert h.one("next").sequence == 3
    h.proposals.accepted(2, 7, 1)
    assert outcomes == [Appended(7, 1)]


def test_adopted_attempt_without_an_answer_has_an_unknown_outcome(h: Harness) -> None:
    outcomes: list[Appended | RaftError] = []
    h.proposals.resume(lend(h))
    h.proposals.adopt(b"lent", 0, 100, outcomes.append)
    h.pass_time(100)
    assert [type(outcome) for outcome in outcomes] == [OutcomeUnknown]
