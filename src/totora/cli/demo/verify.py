"""Compares the logs on disk with the lines that the cluster acknowledged."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, islice, pairwise
from typing import Final

import msgspec

from ...types import Entry, LogIndex, NodeId

FINDINGS_MAX: Final = 5
"""The maximum number of findings for each log. Later ones are mostly consequences of the first."""

QUOTED_MAX: Final = 60
"""The maximum number of characters of an entry in a finding."""

Acknowledged = Mapping[int, Entry[str]]
"""The entry of each acknowledged line, by line number from 0."""


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """A difference between a log and its expected content."""

    node: NodeId
    index: LogIndex
    what: str
    expected: str | None = None
    found: str | None = None

    def __str__(self) -> str:
        details = [
            f"{name} {_quoted(value)}"
            for name, value in (("expected", self.expected), ("found", self.found))
            if value is not None
        ]
        return f"node {self.node}, index {self.index}: {self.what}" + (
            f": {', '.join(details)}" if details else ""
        )


def _quoted(value: str) -> str:
    if len(value) <= QUOTED_MAX:
        return repr(value)
    return f"{value[:QUOTED_MAX]!r}... ({len(value):,} characters)"


def compare(
    logs: Mapping[NodeId, Sequence[Entry[str]]], lines: Sequence[str], acknowledged: Acknowledged
) -> list[Finding]:
    """Compare the logs with the acknowledged lines, and return the first differences of each log, if there are any.

    A log is correct if every acknowledged line is at its index and in the order of the input, and if all logs are
    equal. Other entries must be lines with an unknown outcome, each at most once.
    """
    findings: list[Finding] = []
    (first_node, first), *_ = logs.items()
    for node, log in logs.items():
        of_log = chain(
            _against_input(node, log, lines, acknowledged),
            _against_order(node, log),
            _against_each_other(first_node, first, node, log),
        )
        findings += islice(of_log, FINDINGS_MAX)
    return findings


def _against_input(
    node: NodeId, log: Sequence[Entry[str]], lines: Sequence[str], acknowledged: Acknowledged
) -> Iterator[Finding]:
    at = {entry.index: entry for entry in log}
    line_numbers: dict[LogIndex, int] = {}
    behind, previous = 0, 0
    for number in sorted(acknowledged):
        receipt, line = acknowledged[number], lines[number]
        if receipt.index in line_numbers:
            what = f"acknowledged for two lines, {line_numbers[receipt.index] + 1} and {number + 1}"
            yield Finding(node=node, index=receipt.index, what=what)
        elif receipt.index < previous:
            what = f"line {number + 1} was acknowledged here, but line {behind + 1} behind it, at {previous}"
            yield Finding(node=node, index=receipt.index, what=what)
        behind, previous = number, receipt.index
        line_numbers[receipt.index] = number
        entry = at.get(receipt.index)
        if entry is None:
            what = f"line {number + 1} was acknowledged and is missing"
            yield Finding(node=node, index=receipt.index, what=what, expected=line)
        elif entry.value != line:
            what = f"not line {number + 1}, which was acknowledged"
            yield Finding(node=node, index=receipt.index, what=what, expected=line, found=entry.value)
        elif entry.term != receipt.term:
            what = f"line {number + 1} was acknowledged in term {receipt.term}, but is in term {entry.term}"
            yield Finding(node=node, index=receipt.index, what=what)
    yield from _unaccounted(node, log, lines, line_numbers)


def _unaccounted(
    node: NodeId, log: Sequence[Entry[str]], lines: Sequence[str], line_numbers: Mapping[LogIndex, int]
) -> Iterator[Finding]:
    """Check entries that were not acknowledged: they must be lines with an unknown outcome, in the order of the input."""
    number = -1
    answered = set(line_numbers.values())
    for entry in log:
        known = line_numbers.get(entry.index)
        if known is not None:
            number = max(number, known)
            continue
        following = number + 1
        while following < len(lines) and following not in answered and lines[following] != entry.value:
            following += 1
        if following < len(lines) and following not in answered:
            number = following
            continue
        what = "is a duplicate, or was never sent"
        yield Finding(node=node, index=entry.index, what=what, found=entry.value)


def _against_order(node: NodeId, log: Sequence[Entry[str]]) -> Iterator[Finding]:
    """Check that indexes increase and terms do not decrease (section 5.3)."""
    for one, other in pairwise(log):
        if other.index <= one.index:
            what = f"follows index {one.index}"
            yield Finding(node=node, index=other.index, what=what, found=other.value)
        elif other.term < one.term:
            what = f"of term {other.term}, follows an entry of term {one.term}"
            yield Finding(node=node, index=other.index, what=what, found=other.value)


def _against_each_other(
    first_node: NodeId, first: Sequence[Entry[str]], node: NodeId, log: Sequence[Entry[str]]
) -> Iterator[Finding]:
    for one, other in zip(first, log, strict=False):
        if one != other:
            what = f"differs from node {first_node}, which has index {one.index} of term {one.term} in this place"
            yield Finding(node=node, index=other.index, what=what, expected=one.value, found=other.value)
            return
    if len(first) != len(log):
        what = f"the log holds {len(log):,} entries, that of node {first_node} {len(first):,}"
        yield Finding(node=node, index=log[-1].index if log else 0, what=what)
