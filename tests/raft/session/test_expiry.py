"""Tests of the search for requests whose deadline has passed."""

from itertools import count

from totora.errors import Unavailable
from totora.raft.session.expiry import FEW, SCAN_NS, next_scan_ns
from totora.raft.session.reads import ReadIndexes
from totora.types import FAR_NS


def test_scan_is_due_at_earliest_deadline() -> None:
    assert next_scan_ns([], 5) == FAR_NS
    assert next_scan_ns([10**9, 10**8], 5) == 10**8


def test_scans_are_amortized() -> None:
    """The deadlines pass one after another. The total cost must not grow with the square of the number of waiting requests."""
    numbers, looks = count(1), 0
    reads = ReadIndexes(lambda: next(numbers))
    late: list[object] = []
    many, every_ns = 2_000, 1_000
    for number in range(many):
        reads.submit(number * every_ns, late.append)
    now = 0
    while (due := reads.deadline()) < FAR_NS:
        now, looks = max(now, due), looks + 1
        reads.expire(now, lambda: "nobody leads")
    assert len(late) == many
    assert all(isinstance(outcome, Unavailable) for outcome in late)
    assert looks < 50 + FEW
    assert now <= many * every_ns + many * SCAN_NS
