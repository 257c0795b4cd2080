"""Tests of the log summary: it can be truncated, copied and encoded, and its number of sessions is limited."""

import random

import msgspec
import pytest

from totora.raft.core import summary as summary_module
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.configuration import Configuration, Member
from totora.raft.core.summary import RUNS_MAX, LogSummary, session_number

from .cluster import entry, founded, noop

S = 1_000_000_000


def configuration_entry(index: int, term: int, configuration: Configuration) -> Batch:
    return Batch.build(Kind.CONFIGURATION, term, index, 1, join_payloads([configuration.encode()]))


def fold(batches: list[Batch]) -> LogSummary:
    summary = LogSummary(founded(3))
    for batch in batches:
        summary.append(batch)
    return summary


def seen(summary: LogSummary) -> object:
    """Return all data of a summary except the order of its sessions and the forgotten ones."""
    table = summary.sessions
    return (
        summary.configurations,
        (summary.last_user_index, summary.last_user_term),
        {id: session.runs for id in range(1, 9) if (session := table.get(id)) is not None},
    )


def random_log(rng: random.Random, length: int) -> list[Batch]:
    log: list[Batch] = []
    next_sequence: dict[int, int] = {}
    for number in range(length):
        index = log[-1].last_index + 1 if log else 1
        term = 1 + number // 5
        kind = rng.random()
        if kind < 0.1:
            log.append(noop(index, term))
        elif kind < 0.2:
            members = (Member(1, "h", number),)
            log.append(configuration_entry(index, term, Configuration(members, frozenset({1}))))
        else:
            session = rng.randrange(5)
            payloads = [b"x"] * rng.randint(1, 3)
            sequence = next_sequence.get(session, 1)
            next_sequence[session] = sequence + len(payloads)
            numbered = {"session": session, "sequence": sequence} if session else {}
            log.append(entry(index, term, *payloads, **numbered))
    return log


def test_truncation_equals_recomputation() -> None:
    """Random logs are truncated at any index after the settled part.

    The summary is the same as without the removed entries, also for sessions with more than 64 appends.
    """
    for seed in range(100):
        rng = random.Random(seed)
        log = random_log(rng, 40 if seed % 4 else 5 * RUNS_MAX)
        keep = rng.randrange(len(log))
        settled = log[rng.randrange(keep + 1)].last_index if keep else 0
        summary = fold(log)
        summary.settle(min(settled, log[keep - 1].last_index) if keep else 0)
        summary.truncate_after(log[keep - 1].last_index if keep else 0)
        expected = fold(log[:keep])
        expected.settle(min(settled, log[keep - 1].last_index) if keep else 0)
        assert seen(summary) == seen(expected)
        for batch in log[keep:]:
            summary.append(batch)
        expected = fold(log)
        assert summary.configuration == expected.configuration
        assert (summary.last_user_index, summary.last_user_term) == (
            expected.last_user_index,
            expected.last_user_term,
        )


@pytest.fixture
def forgetful(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make sessions expire early, because of their age or their number."""
    monkeypatch.setattr(summary_module, "SESSION_IDLE_NS", 20 * S)
    monkeypatch.setattr(summary_module, "SESSIONS_MAX", 4)


def aged_log(rng: random.Random, length: int) -> list[Batch]:
    """Return entries of many sessions, with pauses in which some sessions expire."""
    log: list[Batch] = []
    next_sequence: dict[int, int] = {}
    time_ns = 0
    for index in range(1, length + 1):
        time_ns += rng.choice((0, 1, 5, 15)) * S
        session = rng.randrange(8)
        sequence = next_sequence[session] = next_sequence.get(session, 0) + 1
        body = join_payloads([b"x"])
        numbered = {"session": session, "sequence": sequence} if session else {}
        log.append(Batch.build(Kind.ENTRIES, 1, index, 1, body, leader_time_ns=time_ns, **numbered))
    return log


@pytest.mark.usefixtures("forgetful")
def test_truncation_restores_evicted_sessions() -> None:
    """Therefore equal logs have equal bytes after any truncation, also after further appends."""
    for seed in range(200):
        rng = random.Random(seed)
        log = aged_log(rng, 30)
        keep = rng.randrange(1, len(log))
        summary, expected = fold(log), fold(log[:keep])
        summary.truncate_after(keep)
        assert summary.encode() == expected.encode(), seed
        assert summary.sessions.horizon == expected.sessions.horizon
        for batch in log[keep:]:
            summary.append(batch)
        assert summary.encode() == fold(log).encode(), seed


@pytest.mark.parametrize("of_the_copy", [True, False])
def test_copy_can_be_truncated_independently(of_the_copy: bool) -> None:
    """Appends and truncations of one copy do not change the other."""
    log = random_log(random.Random(3), 30)
    summary = fold(log)
    twin = summary.copy()
    assert seen(twin) == seen(summary)
    changed, other = (twin, summary) if of_the_copy else (summary, twin)
    before = repr(seen(other))
    changed.append(entry(log[-1].last_index + 1, 99, session=1, sequence=1_000))
    assert repr(seen(other)) == before
    changed.truncate_after(log[9].last_index)
    assert repr(seen(other)) == before
    assert seen(changed) == seen(fold(log[:10]))
    other.truncate_after(log[19].last_index)
    assert seen(other) == seen(fold(log[:20]))


def test_summary_round_trip() -> None:
    """This includes the horizon. Equal summaries have equal bytes."""
    summary = fold(random_log(random.Random(4), 60))
    summary.sessions.horizon = 17
    decoded = LogSummary.decode(summary.encode())
    assert seen(decoded) == seen(summary)
    assert decoded.sessions.horizon == 17
    assert decoded.encode() == summary.encode() == summary.copy().encode()
    assert LogSummary.decode(memoryview(summary.encode())).configuration == summary.configuration


def test_settling_forgets_configurations_that_were_replaced() -> None:
    """The latest configuration is in force, and a truncation cannot restore a configuration before a committed one."""
    one, other = founded(3), founded(5)
    summary = fold([configuration_entry(1, 1, one), noop(2, 1), configuration_entry(3, 1, other)])
    assert [index for index, _ in summary.configurations] == [0, 1, 3]
    summary.settle(2)
    assert [index for index, _ in summary.configurations] == [1, 3]
    summary.truncate_after(2)
    assert summary.configuration == one
    summary.append(configuration_entry(3, 2, other))
    summary.settle(9)
    assert summary.configurations == [(3, other)]


def test_oldest_session_is_evicted_at_limit() -> None:
    """The session with the oldest last append is forgotten, and the horizon is the index of that append."""
    summary = LogSummary(founded(3))
    for number in range(1, summary_module.SESSIONS_MAX + 1):
        summary.append(entry(number, 1, session=number, sequence=1))
    assert (len(summary.sessions), summary.sessions.horizon) == (summary_module.SESSIONS_MAX, 0)
    index = summary_module.SESSIONS_MAX + 1
    summary.append(entry(index, 1, session=1, sequence=2))
    summary.append(entry(index + 1, 1, session=999_999, sequence=1))
    assert (len(summary.sessions), summary.sessions.horizon) == (summary_module.SESSIONS_MAX, 2)
    assert summary.sessions.get(2) is None
    assert summary.sessions.get(1) is not None


MINUTE = 60_000_000_000


def timed(index: int, minutes: float, *, term: int = 1, session: int = 0, sequence: int = 0) -> Batch:
    """Return a batch with this leader time."""
    time_ns, body = 10**18 + round(minutes * MINUTE), join_payloads([b""])
    return Batch.build(
        Kind.ENTRIES, term, index, 1, body, session=session, sequence=sequence, leader_time_ns=time_ns
    )


def test_idle_sessions_expire_after_an_hour() -> None:
    """The timestamps of the leaders in the log define the time. A retry of a forgotten append is refused permanently."""
    summary = LogSummary(founded(3))
    appends = {0: (1, 1), 10: (2, 1), 20: (3, 1), 30: (1, 2), 71: (4, 1)}
    for minute in range(72):
        session, sequence = appends.get(minute, (0, 0))
        summary.append(timed(minute + 1, minute, session=session, sequence=sequence))
    assert [session.number for session in summary.sessions] == [3, 1, 4], "only one was idle since minute 10"
    assert (summary.sessions.horizon, summary.age_ns) == (11, 71 * MINUTE)
    decoded = LogSummary.decode(summary.encode())
    for each in (summary, decoded, summary.copy()):
        for minute in range(72, 91):
            each.append(timed(minute + 1, minute))
        assert [session.number for session in each.sessions] == [1, 4]
        assert each.sessions.horizon == 21
        for minute in range(91, 200):
            each.append(timed(minute + 1, minute))
        assert len(each.sessions) == 0


def test_clock_skew_adds_no_age() -> None:
    """One leader's clock may be a day ahead and the next leader's behind. No session expires because of this."""
    summary = LogSummary(founded(3))
    summary.append(timed(1, 0, session=1, sequence=1))
    times = ((1_440, 2), (1_441, 2), (1, 3), (2, 3), (-5, 4))
    for index, (minutes, term) in enumerate(times, start=2):
        summary.append(timed(index, minutes, term=term, session=2, sequence=index - 1))
    assert summary.age_ns == 2 * MINUTE
    assert len(summary.sessions) == 2
    summary.truncate_after(2)
    assert summary.age_ns == 0
    for each in (summary, summary.copy(), LogSummary.decode(summary.encode())):
        each.append(timed(3, 1_445, term=2))
        assert each.age_ns == 5 * MINUTE, "it goes on from the time that was last given in this term"


def test_truncation_restores_encoding() -> None:
    """Equal logs have equal bytes, so nodes can share their snapshots, whatever each of them appended and truncated."""
    plain = fold([timed(1, 0, session=1, sequence=1), timed(2, 1, session=2, sequence=1)])
    other = fold([timed(1, 0, session=1, sequence=1), timed(2, 1, session=2, sequence=1)])
    other.append(timed(3, 2, session=1, sequence=2))
    assert plain.encode() != other.encode()
    other.truncate_after(2)
    assert plain.encode() == other.encode()


def test_legacy_table_without_ages() -> None:
    """An earlier version wrote the table. No session in it expires too early."""
    summary = fold([timed(1, 0, session=1, sequence=1)])
    fields = msgspec.msgpack.decode(summary.encode())
    decoded = LogSummary.decode(msgspec.msgpack.encode(fields[:-5]))
    for minute in range(60):
        decoded.append(timed(minute + 2, minute))
    assert [session.number for session in decoded.sessions] == [1]


def test_legacy_table_without_timestamp_term() -> None:
    """An earlier version wrote the table. It is unknown whether its last entry and the next one have times of the same clock."""
    summary = fold([timed(1, 0), timed(2, 3)])
    fields = msgspec.msgpack.decode(summary.encode())
    decoded = LogSummary.decode(msgspec.msgpack.encode(fields[:-2]))
    decoded.append(timed(3, 1_440))
    assert decoded.age_ns == 3 * MINUTE
    decoded.append(timed(4, 1_441))
    assert decoded.age_ns == 4 * MINUTE


def test_full_truncation_empties_table() -> None:
    """This also applies if the table was full and forgot sessions, including the first one.

    The log no longer contains any of their entries.
    """
    summary = LogSummary(founded(3))
    table = summary.sessions
    for number in range(1, summary_module.SESSIONS_MAX + 3):
        summary.append(entry(number, 1, session=number, sequence=1))
    assert table.get(1) is None
    assert table.horizon >= 2
    summary.truncate_after(0)
    assert (len(table), table.horizon) == (0, 0)


def test_truncation_restores_replaced_session() -> None:
    """This also applies to a copy, which shares no data with the original."""
    first, second = session_number(7, 0), session_number(7, 1)
    summary = fold([entry(1, 1, session=first, sequence=1), entry(2, 1, session=first, sequence=2)])
    for index, sequence in ((3, 1), (4, 2)):
        summary.append(entry(index, 1, session=second, sequence=sequence))
    table = summary.sessions
    assert (len(table), table.get(first), table.is_over(first), table.is_over(second)) == (
        1,
        None,
        True,
        False,
    )
    decoded = LogSummary.decode(summary.encode()).sessions
    assert decoded.get(second) == table.get(second)
    twin = summary.copy()
    for one in (summary, twin):
        one.truncate_after(3)
        known = one.sessions.get(second)
        assert known is not None
        assert known.next_sequence == 2
        one.truncate_after(2)
        known = one.sessions.get(first)
        assert known is not None
        assert known.next_sequence == 3
        one.append(entry(3, 2, session=first, sequence=3))


def test_session_finds_retained_appends() -> None:
    """The cases are a batch, a part of a batch, and appends that are older or newer than all remembered ones."""
    summary = fold([entry(1, 1, b"a", b"b", session=1, sequence=1), entry(3, 1, b"c", session=1, sequence=3)])
    session = summary.sessions.get(1)
    assert session is not None
    assert session.next_sequence == 4
    assert session.find(1, 2) == session.find(2, 1) == (1, 1, 2, 1)
    assert session.find(3, 1) == (3, 3, 1, 1)
    assert session.find(2, 2) is None
    assert session.find(0, 1) is None
    assert session.find(4, 1) is None


def test_repr_shows_size() -> None:
    """The description is the same in each process, so that effects can be compared."""
    summary = fold([entry(1, 1, b"a")])
    assert repr(summary) == f"<LogSummary of {summary.log_bytes} bytes>"
