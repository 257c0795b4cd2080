"""Measures what each test costs. Prints each failure as soon as it happens, and records the costs on request."""

from __future__ import annotations

import os
import statistics
from collections import Counter
from collections.abc import Generator, Iterable
from typing import Final

import pytest

from tests.machinery import costs
from tests.machinery.costs import Cost, Function, Measured, function_of
from tests.machinery.levels import level
from tests.machinery.programs import processor_s, server_s

__all__ = ["COSTLY_S", "Reporting"]

COSTLY_S: Final = 2.0
"""At the quick level, the summary lists every test that uses more processor time than this."""

WORKERS: Final = 4
"""The number of workers on the reference machine. A test that only waits still occupies one of them."""

PROCESS_MIN_S: Final = 0.05
"""A test has started a real process if its child processes have used this much processor time."""

_COST: Final = "processor_s"
_CHILDREN: Final = "children_s"
_CASES: Final = "cases"
_UNMARKED: Final = "unmarked_cases"
_SERVER: Final = "fork_server_s"
_START: Final = pytest.StashKey[tuple[float, float]]()


class Reporting:
    """A pytest plugin. The workers of pytest-xdist measure. The main process collects and prints the results."""

    def __init__(self, config: pytest.Config, passed: Iterable[pytest.TestReport]) -> None:
        """passed: the reports of the tests that earlier attempts of this run have completed."""
        self._config = config
        self._cases: Counter[Function] = Counter()
        self._unmarked: Counter[Function] = Counter()
        self._properties: dict[str, dict[str, float]] = {}
        self._durations_s: dict[str, float] = {}
        self._incomplete: set[str] = set()
        self._collections_s = 0.0
        self._has_failed = False
        for report in passed:
            self.pytest_runtest_logreport(report)

    # -- in each worker

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Generator[None, object, object]:
        """Count the cases before any are deselected."""
        self._cases.update(function_of(item.nodeid) for item in items)
        self._unmarked.update(function_of(item.nodeid) for item in items if not item.get_closest_marker("ci"))
        return (yield)

    def pytest_collection_finish(self) -> None:
        getattr(self._config, "workeroutput", {})["collection_s"] = _own_s()

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        item.stash[_START] = _own_s(), _children_s()
        return (yield)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        if call.when == "teardown":
            own_s, children_s = _own_s() - item.stash[_START][0], _children_s() - item.stash[_START][1]
            function = function_of(item.nodeid)
            item.user_properties += [
                (_COST, own_s + children_s),
                (_CHILDREN, children_s),
                (_CASES, self._cases[function]),
                (_UNMARKED, self._unmarked[function]),
                (
                    _SERVER,
                    server_s(),
                ),  # This is 0 until the last test of this process has stopped the server.
            ]

    # -- in the main process

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._durations_s[report.nodeid] = self._durations_s.get(report.nodeid, 0.0) + report.duration
        if report.when == "teardown":
            self._properties[report.nodeid] = dict(report.user_properties)
        if not report.passed:
            self._incomplete.add(report.nodeid)
        if report.failed and not self._has_failed:
            self._has_failed = True
            self._print(f"\n{report.nodeid} failed, the first of this run:\n{report.longreprtext}\n")

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: object) -> None:
        self._collections_s += getattr(node, "workeroutput", {}).get("collection_s", 0.0)

    def _print(self, text: str) -> None:
        """Print immediately, while the tests are running. pytest repeats all failures at the end."""
        terminal: pytest.TerminalReporter | None = self._config.pluginmanager.get_plugin("terminalreporter")
        if terminal is not None and not hasattr(self._config, "workerinput"):
            terminal.write_line(text)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        used_s = {test: each[_COST] for test, each in self._properties.items()}
        total_s = sum(used_s.values()) + sum(each[_SERVER] for each in self._properties.values())
        collection = f", and {self._collections_s:.0f} s to collect them" if self._collections_s else ""
        terminalreporter.write_line(f"processor time of all tests: {total_s:.0f} s{collection}")
        costly = {test: cost for test, cost in used_s.items() if cost > COSTLY_S}
        if costly and level() == "quick":
            terminalreporter.write_line(f"{len(costly)} tests used more than {COSTLY_S:.0f} s of it:")
            for test in sorted(costly, key=costly.__getitem__, reverse=True):
                terminalreporter.write_line(f"{costly[test]:6.1f} s  {test}")

    def pytest_sessionfinish(self, exitstatus: int) -> None:
        if exitstatus == pytest.ExitCode.INTERRUPTED:
            return  # The entry for the cheap functions of a file would lack those that have not run.
        if self._config.getoption("record_costs") and not hasattr(self._config, "workerinput"):
            measured = self._measured()
            new = costs.updated(costs.read(), measured, is_small=level() == "quick")
            costs.write(costs.without_removed(new))
            self._print(f"\nrecorded the costs of {len(measured)} functions in {costs.PATH.name}")

    def _measured(self) -> dict[Function, Measured]:
        """Return the costs of the tests that passed. A failed test may have ended early, or waited for a timeout."""
        passed: dict[Function, list[str]] = {}
        for test in self._properties.keys() - self._incomplete:
            passed.setdefault(function_of(test), []).append(test)
        measured = {}
        for function, tests in passed.items():
            properties = {test: self._properties[test] for test in tests}
            each_s = statistics.fmean(
                max(each[_COST], self._durations_s[test] / WORKERS) for test, each in properties.items()
            )
            children_s = statistics.median_low(each[_CHILDREN] for each in properties.values())
            unmarked = int(properties[tests[0]][_UNMARKED])
            cases = unmarked if level() == "quick" else int(properties[tests[0]][_CASES])
            measured[function] = Measured(Cost(cases, each_s), unmarked, children_s >= PROCESS_MIN_S)
        return measured


def _own_s() -> float:
    return sum(os.times()[:2])


def _children_s() -> float:
    """Return the processor time of the ended children of this process, and of the programs of the fork server."""
    return sum(os.times()[2:4]) + processor_s()
