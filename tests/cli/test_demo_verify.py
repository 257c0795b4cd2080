"""Tests how the demo reports moved lines and combined damages. Simple damages are in `test_demo_damage`."""

from collections.abc import Callable
from itertools import pairwise

import pytest

from totora import Entry
from totora.cli.demo.verify import FINDINGS_MAX, Finding, compare

Log = list[Entry[str]]

LINES = ["a", "b", "b", "c", "d", "e"]


def whole() -> Log:
    """Return a correct log. Indexes 1 and 5 are the leaders' no-ops."""
    positions = [(2, 1), (3, 1), (4, 1), (6, 2), (7, 2), (8, 2)]
    return [Entry(index, term, line) for (index, term), line in zip(positions, LINES, strict=True)]


def check_logs(*logs: Log, unanswered: tuple[int, ...] = ()) -> list[str]:
    acknowledged = {n: entry for n, entry in enumerate(whole()) if n not in unanswered}
    return [str(finding) for finding in compare(dict(enumerate(logs, 1)), LINES, acknowledged)]


def at_each_node(damage: Callable[[Log], None]) -> list[str]:
    """Damage the log of each node in turn, and return the first finding for each. It must name that node."""
    messages = []
    for damaged in (0, 1, 2):
        logs = [whole(), whole(), whole()]
        damage(logs[damaged])
        first, *_ = check_logs(*logs)
        assert first.startswith(f"node {damaged + 1}, ")
        messages.append(first.partition(", ")[2])
    return messages


def empty(log: Log) -> None:
    log.clear()


def first_missing(log: Log) -> None:
    del log[0]


def moved_up(log: Log) -> None:
    """Remove a line, and move the following lines to the previous indexes."""
    log[1:] = [Entry(one.index, one.term, other.value) for one, other in pairwise(log[1:])]


def doubled_within(log: Log) -> None:
    log[3:] = [Entry(5, 1, "b"), *log[3:]]


def swapped_in_place(log: Log) -> None:
    """Swap two entries with their indexes."""
    log[3], log[4] = log[4], log[3]


def doubled_in_place(log: Log) -> None:
    log.insert(4, log[3])


def of_a_lower_term(log: Log) -> None:
    log.append(Entry(9, 1, "x"))


@pytest.mark.parametrize(
    ("damage", "expected"),
    [
        (empty, "index 2: line 1 was acknowledged and is missing: expected 'a'"),
        (first_missing, "index 2: line 1 was acknowledged and is missing: expected 'a'"),
        (moved_up, "index 4: not line 3, which was acknowledged: expected 'b', found 'c'"),
        (doubled_within, "index 5: is a duplicate, or was never sent: found 'b'"),
        (swapped_in_place, "index 6: follows index 7: found 'c'"),
        (doubled_in_place, "index 6: follows index 6: found 'c'"),
        (of_a_lower_term, "index 9: is a duplicate, or was never sent: found 'x'"),
    ],
)
def test_damage_is_detected_on_any_node(damage: Callable[[Log], None], expected: str) -> None:
    assert at_each_node(damage) == [expected] * 3


def test_decreasing_term_is_detected() -> None:
    """Line 6 was not acknowledged, and its entry has an earlier term than the entry before it."""
    log = [*whole()[:-1], Entry(8, 1, "e")]
    assert check_logs(log, unanswered=(5,)) == [
        "node 1, index 8: of term 1, follows an entry of term 2: found 'e'"
    ]


def test_identically_wrong_logs_are_detected() -> None:
    """The three logs lack the same line, so comparing them with each other is not enough."""
    logs = [whole(), whole(), whole()]
    for log in logs:
        del log[2]
    assert check_logs(*logs) == [
        f"node {node}, index 4: line 3 was acknowledged and is missing: expected 'b'" for node in (1, 2, 3)
    ]


def test_unanswered_line_may_appear_once_in_order() -> None:
    assert check_logs(whole(), unanswered=(1, 2)) == []
    without = [entry for entry in whole() if entry.index not in (3, 4)]
    assert check_logs(without, unanswered=(1, 2)) == []
    one_of_two = [entry for entry in whole() if entry.index != 3]
    assert check_logs(one_of_two, unanswered=(1, 2)) == []
    thrice = sorted([*whole(), Entry(5, 1, "b")], key=lambda entry: entry.index)
    assert check_logs(thrice, unanswered=(1, 2)) == [
        "node 1, index 5: is a duplicate, or was never sent: found 'b'"
    ]


def test_two_lines_at_one_index() -> None:
    log = whole()
    acknowledged = dict(enumerate(log))
    acknowledged[2] = log[1]
    first, *_ = compare({1: log}, LINES, acknowledged)
    assert str(first) == "node 1, index 3: acknowledged for two lines, 2 and 3"


def test_findings_are_limited_per_log() -> None:
    """Many findings for one log do not hide those for other logs."""
    swapped = whole()
    swapped_in_place(swapped)
    lines = [str(n) for n in range(1_000)]
    log = [Entry(n + 2, 1, line) for n, line in enumerate(lines)]
    other = [*log[:500], *log[501:]]
    findings = compare({1: [], 2: log, 3: other}, lines, dict(enumerate(log)))
    assert len([finding for finding in findings if finding.node == 1]) == FINDINGS_MAX
    assert next(finding.index for finding in findings if finding.node == 3) == 502


def test_finding_is_one_short_line() -> None:
    finding = Finding(node=1, index=2, what="wrong", expected="x" * 1_000_000, found="a\n\x1b")
    words = str(finding)
    assert words == (
        f"node 1, index 2: wrong: expected '{'x' * 60}'... (1,000,000 characters), found 'a\\n\\x1b'"
    )
