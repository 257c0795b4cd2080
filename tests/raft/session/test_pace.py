"""The window of a channel follows the latency of its commits, and each answer puts off all timeouts."""

import pytest

from tests.raft.session.proposer import Harness
from totora.errors import LogMismatch, OutcomeUnknown
from totora.raft.session.pace import GROWTH_MAX, VALID_NS, WINDOW_BYTES_MAX, WINDOW_BYTES_MIN, Pace

TIMEOUT_NS = 6_000_000_000
SAFE_BYTES = 3 * WINDOW_BYTES_MIN
FAST_NS = 3_000_000
TARGET_NS = FAST_NS + (TIMEOUT_NS - FAST_NS) // 3


class Paced(Harness):
    def __init__(self):
        super().__init__()
        self.now = 1
        self.pace = self.proposals.pace = Pace(lambda: self.now, TIMEOUT_NS)

    def commit(self, latency_ns, size_bytes=None):
        """Commit a proposal that is sent now, by default with a full window. Returns the new window."""
        sent_ns = self.now
        self.now += latency_ns
        self.pace.committed(sent_ns, size_bytes or self.pace.window_bytes)
        return self.pace.window_bytes


@pytest.fixture
def grown():
    """A channel whose quick commits have opened the largest window."""
    paced = Paced()
    assert paced.commit(FAST_NS) == GROWTH_MAX * WINDOW_BYTES_MIN
    assert [paced.commit(FAST_NS) for _ in range(5)][-2:] == [WINDOW_BYTES_MAX] * 2
    return paced


def test_slow_commit_shrinks_the_window_in_proportion(grown):
    assert grown.commit(2 * TARGET_NS) == WINDOW_BYTES_MAX // 2
    assert grown.commit(TARGET_NS) == WINDOW_BYTES_MAX // 2


def test_small_commit_keeps_the_window_only_while_that_is_justified(grown):
    assert grown.commit(FAST_NS, 10) == WINDOW_BYTES_MAX
    grown.now += VALID_NS
    assert grown.commit(FAST_NS, 10) == SAFE_BYTES


def test_pause_shrinks_the_window_and_a_new_leader_resets_it(grown):
    grown.out()
    assert grown.pace.window_bytes == WINDOW_BYTES_MAX
    grown.now += VALID_NS + 1
    grown.out()
    assert grown.pace.window_bytes == SAFE_BYTES
    grown.commit(FAST_NS)
    grown.proposals.leader_changed()
    assert grown.pace.window_bytes == WINDOW_BYTES_MIN


@pytest.mark.parametrize(("tenths", "grows"), [(4, True), (6, True), (8, False)])
def test_lasting_latency_counts_as_distance_up_to_half_of_the_timeout(grown, tenths, grows):
    latency_ns, first_ns = TIMEOUT_NS * tenths // 10, grown.now
    assert grown.commit(latency_ns) > WINDOW_BYTES_MIN
    assert grown.commit(latency_ns) == WINDOW_BYTES_MIN
    grown.pace.committed(first_ns, WINDOW_BYTES_MAX)
    assert grown.pace.window_bytes == WINDOW_BYTES_MIN, "a proposal of the former window shows nothing"
    assert (grown.commit(latency_ns) > WINDOW_BYTES_MIN) == grows


def test_only_a_window_is_in_flight():
    paced = Paced()
    for name in "abcdef":
        paced.submit(name, bytes(WINDOW_BYTES_MIN))
    (first,) = paced.out()
    assert paced.out() == []
    paced.now += FAST_NS
    paced.accept(first, 1)
    assert sum(proposal.count for proposal in paced.out()) == GROWTH_MAX


@pytest.mark.parametrize("is_answered", [True, False])
@pytest.mark.parametrize("second_ns", [TIMEOUT_NS, 2 * TIMEOUT_NS])
def test_proposal_is_awaited_for_one_timeout_while_other_requests_wait(is_answered, second_ns):
    paced = Paced()
    paced.submit("first", bytes(WINDOW_BYTES_MIN), deadline_ns=paced.now + 1)
    paced.submit("second", bytes(WINDOW_BYTES_MIN), deadline_ns=paced.now + second_ns)
    paced.submit("third", deadline_ns=paced.now + 2 * TIMEOUT_NS)
    (first,) = paced.out()
    assert paced.deadlines_ns == {paced.now + TIMEOUT_NS}
    paced.pass_time(FAST_NS)
    assert paced.kind("first") is OutcomeUnknown
    assert paced.out() == []
    if is_answered:
        paced.accept(first, 1)
    paced.pass_time(TIMEOUT_NS - FAST_NS)
    assert ("second" not in paced.outcomes) == (is_answered or second_ns > TIMEOUT_NS)
    assert (paced.out()[0].session == first.session) == is_answered


@pytest.mark.parametrize("answer", ["commit", "mismatch"])
def test_request_times_out_only_a_timeout_after_the_last_answer(answer):
    paced = Paced()
    paced.submit("first", condition=(0, 0), deadline_ns=TIMEOUT_NS)
    paced.submit("second", deadline_ns=TIMEOUT_NS)
    first, *_ = paced.out()
    paced.pass_time(TIMEOUT_NS // 2)
    if answer == "commit":
        paced.accept(first, 1)
    else:
        paced.reject(first, "mismatch", 5, 1)
        assert paced.kind("first") is LogMismatch
    paced.out()
    paced.pass_time(TIMEOUT_NS - 1)
    assert "second" not in paced.outcomes
    paced.pass_time(1)
    assert paced.kind("second") is OutcomeUnknown
