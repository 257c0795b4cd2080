"""Tells in pytest's summary how many random faults each test has met.

Simulated time passes only while a test waits, so a quick test ends before its faults begin. That gives no warning,
because a warning would fail suites that run with `-W error`.
"""

from typing import Any, Final

import pytest

_ATTRIBUTE: Final = "totora_faults"
"""The name of the attribute in which a test report carries its fault counts.

They are on the report, because pytest-xdist sends only reports to the process that prints the summary.
"""


def add_counts(report: pytest.TestReport, counts: list[int]) -> None:
    """Attach the number of faults in each run of a test to its report."""
    setattr(report, _ATTRIBUTE, counts)


def pytest_terminal_summary(terminalreporter: Any) -> None:
    reports = [*terminalreporter.getreports("passed"), *terminalreporter.getreports("failed")]
    counted = [report for report in reports if getattr(report, _ATTRIBUTE, None)]
    if counted:
        terminalreporter.section("simulated faults")
    for report in counted:
        counts: list[int] = getattr(report, _ATTRIBUTE)
        line = f"{report.nodeid} met {_counted(sum(counts), 'fault')} in {_counted(len(counts), 'run')}"
        has_too_few = report.passed and 2 * counts.count(0) > len(counts)
        if has_too_few:
            line += (
                f", and none in {counts.count(0):,} of them. Faults need simulated time: "
                "make the requests in cluster.chaos(seconds=20, work=...)"
            )
        terminalreporter.line(line, yellow=has_too_few)


def _counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
