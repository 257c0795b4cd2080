"""Tests of the log in the core, with its terms and its limited number of batches in memory, compared with a plain list."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totora.raft.core import log as log_module
from totora.raft.core.batch import Batch
from totora.raft.core.effects import HardState
from totora.raft.core.log import RaftLog, Recovered
from totora.raft.core.summary import LogSummary

from .cluster import entries, entry, founded


def log_of(batches: list[Batch], *, base: tuple[int, int] = (0, 0), tail: int | None = None) -> RaftLog:
    """Return a log as recovered from storage, with the newest `tail` batches in memory."""
    runs: list[tuple[int, int]] = []
    summary = LogSummary(founded(3))
    for batch in batches:
        summary.append(batch)
        if not runs or runs[-1][1] != batch.term:
            runs.append((batch.first_index, batch.term))
    return RaftLog(
        Recovered(
            hard_state=HardState(),
            commit_index=0,
            base_index=base[0],
            base_term=base[1],
            runs=runs,
            last_index=batches[-1].last_index if batches else base[0],
            summary=summary,
            tail=batches if tail is None else batches[-tail:],
            largest_batch_bytes=0,
        )
    )


ascending = st.lists(st.integers(1, 6), max_size=12).map(sorted)


def test_empty_log_bounds() -> None:
    """Index and term are 0, like last_log_index and last_log_term in Figure 2."""
    log = log_of([])
    assert (log.last_index, log.last_term, log.first_index, log.durable_index) == (0, 0, 1, 0)
    assert (log.term_at(0), log.term_at(1)) == (0, None)
    assert log.batches_from(1, 100) is None


def test_log_starts_after_snapshot() -> None:
    """The log has no entries. Its last index and term are those of the snapshot."""
    log = log_of([], base=(7, 3))
    assert (log.last_index, log.last_term, log.first_index) == (7, 3, 8)
    assert (log.term_at(6), log.term_at(7), log.term_at(8)) == (None, 3, None)
    assert log.last_at_or_before(9, 9) == (7, 3)
    log.append(entry(8, 3))
    assert log.last_at_or_before(9, 9) == (8, 3)
    assert log.last_at_or_before(8, 2) == (7, 3)
    assert log.last_at_or_before(5, 9) == (7, 3)


@given(ascending)
def test_terms_are_found_by_index(terms: list[int]) -> None:
    """The test covers every index, including indexes before and after the log."""
    log = log_of(entries(*terms))
    assert [log.term_at(index) for index in range(len(terms) + 2)] == [0, *terms, None]
    assert log.last_term == (terms[-1] if terms else 0)


@given(ascending, st.integers(0, 14), st.integers(0, 7))
def test_last_entry_at_or_before_an_index_and_a_term(terms: list[int], index: int, term: int) -> None:
    """The result is compared with a search through all entries."""
    best = max([i for i in range(1, len(terms) + 1) if i <= index and terms[i - 1] <= term], default=0)
    expected = (best, terms[best - 1] if best else 0)
    assert log_of(entries(*terms)).last_at_or_before(index, term) == expected


def test_append_requires_next_index_and_monotonic_term() -> None:
    """A gap or a falling term is a fault in totora. The assertion contains the name of the violated property."""
    log = log_of(entries(1, 3))
    with pytest.raises(AssertionError, match="no holes"):
        log.append(entry(4, 3))
    with pytest.raises(AssertionError, match="terms never fall"):
        log.append(entry(3, 2))


def test_truncation_requires_inner_batch_boundary() -> None:
    """Any other truncation is a fault in totora and fails an assertion."""
    log = log_of([entry(1, 1), entry(2, 1, b"a", b"b")])
    for index in (3, -1):
        with pytest.raises(AssertionError, match="something that is there"):
            log.truncate_after(index)
    with pytest.raises(AssertionError, match="never cut"):
        log.truncate_after(2)


def test_log_matches_list_model(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The reference is a plain list of batches. For batches that are no longer in memory the log returns None."""
    monkeypatch.setattr(log_module, "TAIL_BYTES_MAX", 400)
    for seed in range(50):
        rng = random.Random(seed)
        log, model, term = log_of([]), list[Batch](), 1
        for _ in range(100):
            if rng.random() < 0.15 and model:
                model = model[: rng.randrange(len(model))]
                log.truncate_after(model[-1].last_index if model else 0)
            else:
                term += rng.random() < 0.2
                model.append(entry(log.last_index + 1, term, *[b"x"] * rng.randint(1, 3)))
                log.append(model[-1])
            if rng.random() < 0.3:
                log.durable_index = log.last_index
                log.trim()
                assert log.tail_bytes <= 800
            assert log.last_index == (model[-1].last_index if model else 0)
            assert log.durable_index <= log.last_index
            for batch in model:
                assert {log.term_at(i) for i in range(batch.first_index, batch.last_index + 1)} == {
                    batch.term
                }
                found = log.batches_from(batch.last_index, 200)
                if found is not None:
                    at = model.index(batch)
                    assert found == model[at : at + len(found)]
                    assert sum(len(b.data) for b in found) <= 200 or len(found) == 1


def test_unsynced_batches_stay_in_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """The memory limit does not apply to these batches, because storage does not have them yet."""
    monkeypatch.setattr(log_module, "TAIL_BYTES_MAX", 100)
    log = log_of([])
    for index in range(1, 20):
        log.append(entry(index, 1))
    log.trim()
    assert log.batches_from(1, 1) == [entry(1, 1)]
    log.durable_index = 5
    log.trim()
    assert log.batches_from(5, 1) is None
    assert log.batches_from(6, 1) == [entry(6, 1)]


def test_tail_that_was_recovered_may_be_short() -> None:
    """The store decides how many batches it returns. The log knows all terms anyway."""
    log = log_of(entries(1, 1, 2, 2, 3), tail=2)
    assert log.batches_from(3, 1_000) is None
    assert log.batches_from(4, 1_000) == entries(1, 1, 2, 2, 3)[3:]
    assert log.term_at(1) == 1
    log.truncate_after(2)
    assert (log.last_index, log.last_term, log.durable_index, log.tail_bytes) == (2, 1, 2, 0)


def test_read_stops_at_requested_index() -> None:
    """A read of one entry returns the batch that contains it, whatever follows."""
    batches = [entry(1, 1, b"a"), entry(2, 1, b"b", b"c"), entry(4, 1, b"d")]
    log = log_of(batches)
    assert log.batches_from(1, 1_000, 1) == batches[:1]
    assert log.batches_from(1, 1_000, 2) == batches[:2], "the batch that holds it, whole"
    assert log.batches_from(3, 1_000, 3) == batches[1:2]
    assert log.batches_from(1, 1_000, 9) == batches
    assert log.batches_from(3, 1_000, 1) == batches[1:2], "at least one"


def test_number_of_batches_in_memory_is_limited(monkeypatch):
    monkeypatch.setattr(log_module, "TAIL_BATCHES_MAX", 3)
    log = log_of([])
    for index in range(1, 8):
        assert not log.needs_trim
        log.append(entry(index, 1))
    assert log.needs_trim
    log.durable_index = 7
    log.trim()
    assert (log.batches_from(4, 1), log.batches_from(5, 1)) == (None, [entry(5, 1)])
