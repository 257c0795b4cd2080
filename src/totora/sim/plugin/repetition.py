"""`Repetition`: runs one test several times. pytest has no public interface for that, so this uses its internals.

They are looked up when a simulated test begins. If a release of pytest changes them, only such tests fail.
"""

from collections.abc import Callable
from importlib import import_module
from operator import attrgetter
from typing import Any

import pytest


class Repetition:
    """The runs of one test. Raises ImportError or AttributeError if this pytest lacks an internal name."""

    def __init__(self, item: pytest.Item) -> None:
        self._item = item
        self._run: Callable[..., list[pytest.TestReport]] = import_module("_pytest.runner").runtestprotocol
        self._tear_down: Callable[[Any], None] = attrgetter("session._setupstate.teardown_exact")(item)
        self._clear_output: Callable[[], None] = attrgetter("_report_sections.clear")(item)

    def run(self, nextitem: pytest.Item | None, *, is_last: bool) -> list[pytest.TestReport]:
        """Set up, call and tear down the test. Between two runs, only the fixtures with the scope of the test are torn down."""
        self._clear_output()
        return self._run(self._item, log=False, nextitem=nextitem if is_last else self._item.parent)

    def end_early(self, nextitem: pytest.Item | None) -> list[pytest.TestReport]:
        """Tear down shared fixtures that the next test does not need. Returns a report if this fails."""
        ended = pytest.CallInfo.from_call(lambda: self._tear_down(nextitem), "teardown")
        return [] if ended.excinfo is None else [pytest.TestReport.from_item_and_call(self._item, ended)]
