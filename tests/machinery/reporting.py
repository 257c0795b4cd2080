"""The pytest plugin that prints the first failure at once, and lists the cases that may need the mark `slow`."""

from collections import Counter
from collections.abc import Generator
from typing import Final

import pytest

from tests.machinery.marks import is_marked
from tests.machinery.sizes import is_large

__all__ = ["Reporting"]

UNMARKED_MAX_S: Final = 1.0
"""An unmarked case that takes longer is listed. It does not fail, because the machine may be busy."""


class Reporting:
    """With pytest-xdist, only the workers know the marks, and only the main process prints."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._unmarked_s: Counter[str] = Counter()
        self._has_failed = False

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        report.is_unmarked = not is_marked(item)
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        # The report of a crashed worker lacks the attribute. Large sizes say nothing about `make test`.
        if getattr(report, "is_unmarked", False) and not is_large():
            self._unmarked_s[report.nodeid] += report.duration
        if report.failed and not self._has_failed:
            self._has_failed = True
            self._print(f"\n{report.nodeid} failed, the first of this run:\n{report.longreprtext}\n")

    def _print(self, text: str) -> None:
        """Print immediately, while the tests are running. pytest repeats all failures at the end."""
        terminal: pytest.TerminalReporter | None = self._config.pluginmanager.get_plugin("terminalreporter")
        if terminal is not None and not hasattr(self._config, "workerinput"):
            terminal.write_line(text)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        durations = self._unmarked_s.most_common()
        if lines := [f"{took_s:6.1f} s  {case}" for case, took_s in durations if took_s > UNMARKED_MAX_S]:
            heading = (
                f"unmarked cases that took more than {UNMARKED_MAX_S:g} s, and may need the mark `slow`:"
            )
            terminalreporter.write_line("\n".join([heading, *lines]))
