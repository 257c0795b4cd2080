"""Tests of sessions (section 8, thesis 6.3): each entry is appended once and in the client's order, or refused with a reason."""

import pytest

from totora.raft.core import effects as fx
from totora.raft.core import proposals, reads, summary
from totora.raft.core.batch import UNCOMMITTED_BYTES_MAX
from totora.raft.core.effects import Refused
from totora.raft.core.messages import AppendAccepted, AppendEntries
from totora.raft.core.summary import session_number

from .cluster import chosen
from .scenarios import answers, elected_cluster


def test_proposal_returns_index() -> None:
    """A request with two entries becomes one batch with two indexes and one term. The response means appended, not committed."""
    c = elected_cluster()
    assert answers(c.propose(1, b"x", b"y", key=("k", 1))) == [fx.Append(("k", 1), 2, 3, 1)]
    assert c.nodes[1].commit_index == 1


def test_only_a_leader_takes_proposals() -> None:
    """A follower and a candidate refuse, and their state does not change."""
    c = elected_cluster()
    assert c.propose(2, b"x", key=("k", 1)) == [Refused(("k", 1), "not_leader")]
    c.now += c.settings.election_max_ns
    c.tick(2)
    assert c.propose(2, b"x", key=("k", 2)) == [Refused(("k", 2), "not_leader")]


def test_no_deduplication_without_session() -> None:
    """Session 0 means no session: the same bytes twice are two entries."""
    c = elected_cluster()
    c.propose(1, b"x")
    c.propose(1, b"x")
    assert c.payloads(1) == [b"x", b"x"]


def test_duplicate_returns_original_index() -> None:
    """This applies to uncommitted and committed entries.

    The response contains the position of the entries and the key of the retry.
    """
    c = elected_cluster()
    c.propose(1, b"x", b"y", session=7, sequence=1)
    c.propose(1, b"z", session=7, sequence=3)
    for number in (1, 2):
        assert c.propose(1, b"x", b"y", session=7, sequence=1, key=("again", number)) == [
            fx.Append(("again", number), 2, 3, 1)
        ]
        c.deliver()
    assert c.payloads(1) == [b"x", b"y", b"z"]


def test_partial_duplicate_returns_its_own_index() -> None:
    """The retry contains only the second entry of a batch."""
    c = elected_cluster()
    c.propose(1, b"x", b"y", session=7, sequence=1)
    assert c.propose(1, b"y", session=7, sequence=2, key=("k", 1)) == [fx.Append(("k", 1), 3, 3, 1)]


def test_duplicate_spanning_batches_is_refused() -> None:
    """Sequence numbers 2 and 3 are in two batches, so no client sent them as one request."""
    c = elected_cluster()
    c.propose(1, b"x", b"y", session=7, sequence=1)
    c.propose(1, b"z", session=7, sequence=3)
    assert c.propose(1, b"y", b"z", session=7, sequence=2, key=("k", 1)) == [Refused(("k", 1), "expired")]


def test_gap_is_refused_with_expected_sequence() -> None:
    """An earlier request has not arrived. If the leader appended this one now, the order would be wrong."""
    c = elected_cluster()
    assert c.propose(1, b"b", session=7, sequence=2, key=("k", 1)) == [Refused(("k", 1), "gap", 1)]
    c.propose(1, b"a", session=7, sequence=1)
    assert c.propose(1, b"c", session=7, sequence=3, key=("k", 2)) == [Refused(("k", 2), "gap", 2)]
    c.propose(1, b"b", session=7, sequence=2)
    assert c.payloads(1) == [b"a", b"b"]


def test_session_table_survives_leader_change() -> None:
    """The leader crashes before it responds.

    The retry to the next leader gets the position, whichever leader appended the entry.
    """
    c = elected_cluster()
    c.propose(1, b"x", session=7, sequence=1)
    c.deliver()
    c.crash(1)
    leader = c.until_leader(within_ms=1_000)
    c.deliver()
    assert c.propose(leader, b"x", session=7, sequence=1, key=("k", 1)) == [fx.Append(("k", 1), 2, 2, 1)]


def test_table_is_rolled_back_with_the_log() -> None:
    """The entry was truncated before it was committed. The leader appends the retry once."""
    c = elected_cluster()
    c.propose(1, b"x", session=7, sequence=1)
    c.deliver()
    c.partition([1], [2, 3])
    c.propose(1, b"y", session=7, sequence=2)
    c.elect(2)
    c.heal()
    c.advance(300)
    assert c.payloads(1) == [b"x"]
    c.elect(1)
    (appended,) = answers(c.propose(1, b"y", session=7, sequence=2))
    assert isinstance(appended, fx.Append)
    assert c.payloads(1) == [b"x", b"y"]


def test_fully_truncated_session_is_new_again() -> None:
    """The first request of the session never took effect, so the client may send it again."""
    c = elected_cluster()
    c.partition([1], [2, 3])
    c.propose(1, b"x", session=7, sequence=1)
    c.elect(2)
    c.heal()
    c.advance(300)
    c.elect(1)
    c.propose(1, b"x", session=7, sequence=1)
    assert c.payloads(1) == [b"x"]


def test_truncating_retained_history_keeps_session(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The table remembers five appends of a session. An older one is committed, and the latest five are truncated.

    Then the sixth is expected, and a delayed duplicate of the first is not appended again.
    """
    monkeypatch.setattr(summary, "RUNS_MAX", 5)
    c = elected_cluster()
    c.propose(1, b"1", session=7, sequence=1)
    c.deliver()
    c.partition([1], [2, 3])
    for sequence in range(2, 7):
        c.propose(1, b"%d" % sequence, session=7, sequence=sequence)
    c.elect(2)
    c.heal()
    c.advance(300)
    c.elect(1)
    assert c.payloads(1) == [b"1"]
    assert c.propose(1, b"1", session=7, sequence=1, key=("late", 1)) == [fx.Append(("late", 1), 2, 2, 1)]
    c.propose(1, b"2", session=7, sequence=2)
    assert c.payloads(1) == [b"1", b"2"]


def test_retry_beyond_retained_history_is_expired() -> None:
    """The table remembers 64 appends of each session. An older append is indistinguishable from a lost one."""
    c = elected_cluster()
    for sequence in range(1, summary.RUNS_MAX + 2):
        c.propose(1, b"x", session=7, sequence=sequence)
    assert c.propose(1, b"x", session=7, sequence=1, key=("k", 1)) == [Refused(("k", 1), "expired")]
    (known,) = c.propose(1, b"x", session=7, sequence=2, key=("k", 2))
    assert isinstance(known, fx.Append)


def test_newer_session_replaces_older() -> None:
    """Later requests of the old session are refused, even with the next sequence number. Sessions of other clients continue."""
    c = elected_cluster()
    first, second = session_number(7, 0), session_number(7, 1)
    c.propose(1, b"x", session=first, sequence=1)
    c.propose(1, b"o", session=8, sequence=1)
    c.propose(1, b"y", session=second, sequence=1)
    for sequence in (1, 2):
        refused = c.propose(1, b"z", session=first, sequence=sequence, key=("k", sequence))
        assert refused == [Refused(("k", sequence), "expired")]
    c.propose(1, b"p", session=8, sequence=2)
    assert c.payloads(1)[-3:] == [b"o", b"y", b"p"]


def test_forgotten_session_cannot_be_opened_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """The table remembers three sessions. The fourth replaces the one with the oldest last append.

    A duplicate of its first request is refused, because its entry is in the log. A new session that was opened later is
    accepted.
    """
    monkeypatch.setattr(summary, "SESSIONS_MAX", 3)
    c = elected_cluster()
    for session in (1, 2, 3):
        c.propose(1, b"%d" % session, session=session, sequence=1, opened_at=1)
    c.propose(1, b"1", session=1, sequence=2, opened_at=1)
    c.propose(1, b"4", session=4, sequence=1, opened_at=1)
    horizon = c.nodes[1].log.summary.sessions.horizon
    assert horizon == 3, "session 2's last entry"
    assert c.propose(1, b"2", session=2, sequence=1, opened_at=1, key=("k", 1)) == [
        Refused(("k", 1), "expired")
    ]
    assert c.propose(1, b"9", session=9, sequence=1, opened_at=2, key=("k", 2)) == [
        Refused(("k", 2), "expired")
    ]
    c.propose(1, b"5", session=5, sequence=1, opened_at=horizon)
    assert c.payloads(1)[-1] == b"5"


def test_overload_is_temporary(monkeypatch: pytest.MonkeyPatch) -> None:
    """A leader accepts a limited number of uncommitted entries. It accepts more as soon as entries are committed."""
    monkeypatch.setattr(proposals, "UNCOMMITTED_BYTES_MAX", 500)
    c = elected_cluster()
    c.propose(1, b"x" * 300)
    assert c.propose(1, b"y" * 300, key=("k", 1)) == [Refused(("k", 1), "overloaded")]
    c.deliver()
    c.propose(1, b"y" * 300)
    assert c.payloads(1) == [b"x" * 300, b"y" * 300]
    assert UNCOMMITTED_BYTES_MAX == 64 << 20


# -- conditional appends


def test_condition_refers_to_last_user_entry() -> None:
    """A no-op or a configuration after it does not count. Without a user entry the condition is (0, 0)."""
    c = elected_cluster()
    assert len(chosen(c.propose(1, b"x", condition=(0, 0)), fx.Append)) == 1
    c.deliver()
    c.elect(2)
    c.elect(1)
    assert c.log(1)[-1].kind == 1
    (appended,) = chosen(c.propose(1, b"y", condition=(2, 1)), fx.Append)
    assert appended.first_index == 5
    assert len(chosen(c.propose(1, b"z", condition=(5, 3)), fx.Append)) == 1


def test_mismatch_is_reported_only_when_confirmed() -> None:
    """The entry that violates the condition is uncommitted.

    The response waits until the entry is committed and leadership is confirmed.
    """
    c = elected_cluster()
    c.propose(1, b"x")
    assert answers(c.propose(1, b"y", condition=(0, 0), key=("k", 1))) == []
    c.deliver(lambda e: isinstance(e.message, AppendEntries) and not e.message.batches)
    c.deliver(lambda e: isinstance(e.message, AppendAccepted) and e.message.match_index == 1)
    assert c.found(1, Refused) == [], "leadership is confirmed, the entry is not committed"
    c.deliver()
    assert c.found(1, Refused) == [Refused(("k", 1), "mismatch", 2, 1)]
    assert c.payloads(1) == [b"x"]


def test_mismatch_with_a_committed_entry_still_waits_for_leadership() -> None:
    """Another leader may have appended entries since then. A disconnected leader must not report the last entry."""
    c = elected_cluster()
    c.propose(1, b"x")
    c.deliver()
    c.partition([1], [2, 3])
    c.propose(1, b"y", condition=(0, 0), key=("k", 1))
    c.deliver()
    assert c.found(1, Refused) == []
    c.elect(2)
    c.heal()
    c.advance(300)
    assert c.found(1, Refused) == [Refused(("k", 1), "not_leader")]


def test_unconfirmed_mismatch_returns_not_leader() -> None:
    """The conflicting entry was never committed and the leader stepped down.

    The response contains only the loss of leadership.
    """
    c = elected_cluster()
    c.partition([1], [2, 3])
    c.propose(1, b"x")
    c.propose(1, b"y", condition=(0, 0), key=("k", 1))
    c.advance(3_000)
    assert c.found(1, Refused) == [Refused(("k", 1), "not_leader")]


def test_uncommitted_mismatch_returns_not_leader() -> None:
    """Leadership is confirmed but the entry is not committed when the leader steps down. The client gets not_leader once."""
    c = elected_cluster()
    c.propose(1, b"x")
    c.drop()
    c.propose(1, b"y", condition=(0, 0), key=("k", 1))
    c.deliver()
    assert len(c.leader(1).conditions) == 1
    c.partition([1], [2, 3])
    c.advance(3_000)
    assert c.found(1, Refused) == [Refused(("k", 1), "not_leader")]


def test_failed_condition_leaves_the_sequence_number_free() -> None:
    """Nothing was appended, so the next request uses the same number."""
    c = elected_cluster()
    c.propose(1, b"x", session=7, sequence=1)
    c.propose(1, b"y", session=7, sequence=2, condition=(0, 0), key=("k", 1))
    c.deliver()
    assert c.found(1, Refused) == [Refused(("k", 1), "mismatch", 2, 1)]
    c.propose(1, b"z", session=7, sequence=2)
    assert c.payloads(1) == [b"x", b"z"]


def test_conditional_append_is_deduplicated() -> None:
    """A retry would violate its own condition. The response contains the position of its entry instead."""
    c = elected_cluster()
    c.propose(1, b"x", session=7, sequence=1, condition=(0, 0))
    effects = c.propose(1, b"x", session=7, sequence=1, condition=(0, 0), key=("k", 1))
    assert effects == [fx.Append(("k", 1), 2, 2, 1)]


def test_pending_conditions_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Entries do not commit while followers respond to heartbeats.

    The limit for reads also applies to failed conditions that wait.
    """
    monkeypatch.setattr(reads, "READS_WAITING_MAX", 3)
    c = elected_cluster()
    c.propose(1, b"x")
    c.drop()
    for number in range(1, 6):
        c.propose(1, b"y", condition=(0, 0), key=("k", number))
        c.deliver(lambda e: not (isinstance(e.message, AppendEntries) and e.message.batches))
    leader = c.leader(1)
    assert len(leader.conditions) + len(leader.reads_waiting) == 3
    assert c.found(1, Refused) == [Refused(("k", 4), "overloaded"), Refused(("k", 5), "overloaded")]
