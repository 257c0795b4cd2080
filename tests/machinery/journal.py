"""The pytest plugin for `--journal`, with which a step of `tools/steps.py` leaves out the tests that have passed.

pytest's `--last-failed` and `--stepwise` do not suffice. They save their state only when pytest exits, the first
omits the tests that a run has not reached, and the second needs the tests to run one after the other.

Each line of the file is a report of pytest as JSON. A test whose lines are lost in a crash just runs again.
"""

import json
import uuid
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import pytest

__all__ = ["LEFT_BEHIND", "Journal"]

LEFT_BEHIND: Final = "the tests left behind: "
"""The last test of a process reports this error, but any of its tests may be the cause. So all of them run again."""

_HAS_TESTS: Final = "has_tests"


class Journal:
    """Only the main process uses the file. A worker that replaces a crashed one would read more than the others."""

    def __init__(self, config: pytest.Config, path: Path) -> None:
        self._config = config
        self._path = path
        self._attempt = uuid.uuid4().hex[:8]
        self._is_worker = hasattr(config, "workerinput")
        self._outcome: dict[str, Any] = getattr(config, "workeroutput", {})
        self._failed: set[str] = set()
        self._passed: set[str] = config.workerinput["passed"] if self._is_worker else self._read()

    def _read(self) -> set[str]:
        """Return the tests that have passed in earlier attempts, and note those that have failed."""
        records = []
        for line in self._path.read_bytes().splitlines() if self._path.exists() else ():
            with suppress(ValueError):  # A crash can leave a part of a line.
                records.append(json.loads(line))
        latest: dict[str, list[pytest.TestReport]] = {}
        for report in (pytest.TestReport(**record, keywords={}) for record in records if "nodeid" in record):
            if report.when == "setup":
                latest.pop(report.nodeid, None)
            latest.setdefault(report.nodeid, []).append(report)
            if report.failed:
                self._failed.add(report.nodeid)
            if report.when == "teardown" and LEFT_BEHIND in report.longrepr:
                latest = {test: each for test, each in latest.items() if each[0].process != report.process}
        return {test for test, reports in latest.items() if _has_passed(reports)}

    def _append(self, record: dict[str, Any]) -> None:
        with self._path.open("a") as file:
            file.write("\n" + json.dumps(record, default=str))  # This also ends an incomplete line.

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput["passed"] = self._passed

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Generator[None, object, object]:
        """Note whether any tests exist before marks deselect some, and then leave out those that have passed."""
        self._outcome[_HAS_TESTS] = bool(items)
        result = yield
        self._config.hook.pytest_deselected(items=[item for item in items if item.nodeid in self._passed])
        items[:] = [item for item in items if item.nodeid not in self._passed]
        return result

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not self._is_worker:
            names = "nodeid", "when", "outcome", "wasxfail", "duration", "location"
            record = {name: getattr(report, name) for name in names if hasattr(report, name)}
            process = self._attempt + getattr(report, "worker_id", "")
            self._append({**record, "longrepr": report.longreprtext, "process": process})

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: object) -> None:
        self._outcome.update(getattr(node, "workeroutput", {}))

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """It is no error if tests exist, but none of them is left for this step."""
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._outcome.get(_HAS_TESTS):
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._passed:
            terminalreporter.write_line(f"{len(self._passed):,} tests have passed in earlier attempts")
        if self._failed:
            heading = f"these have failed in an earlier attempt, and {self._path} has their errors:"
            terminalreporter.write_line("\n  ".join([heading, *sorted(self._failed)]), yellow=True, bold=True)


def _has_passed(reports: list[pytest.TestReport]) -> bool:
    """Return whether a test has run to its end, and has passed or failed as its mark `xfail` expects."""
    is_complete = [report.when for report in reports] == ["setup", "call", "teardown"]
    return is_complete and all(
        each.passed or (each.skipped and hasattr(each, "wasxfail")) for each in reports
    )
