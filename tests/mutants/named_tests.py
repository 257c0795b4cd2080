"""Runs the tests that a bug names, with the bug inserted. This starts pytest, so it needs a process without pytest."""

import io
import re
import tempfile
from collections.abc import Sequence
from contextlib import redirect_stdout
from functools import cache
from pathlib import Path
from typing import Final

import pytest

from tests.mutants.bug import Bug
from tests.mutants.catalogue import BUGS
from totora.errors import RaftError

__all__ = ["ROOT", "locations", "problem_of"]

ROOT: Final = Path(__file__).parents[2]

DETECTIONS: Final = (AssertionError, pytest.fail.Exception, RaftError)
"""The errors that count: a check has failed, or the library has reported something that the test does not allow."""

OPTIONS: Final = (
    *("-x", "--tb=no", "--assert=plain", "--disable-plugin-autoload", "-p", "timeout"),
    *("-p", "no:cacheprovider", "-p", "no:unraisableexception", "-W", "ignore"),
)


class _Plugin:
    """Inserts the bug while a test runs, and keeps the error of the test that fails."""

    def __init__(self, bug: Bug) -> None:
        self.bug = bug
        self.error: BaseException | None = None

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self):
        try:
            with self.bug.insert():
                return (yield)
        except BaseException as error:
            self.error = error
            raise


@cache
def locations() -> dict[str, list[str]]:
    """Return the arguments for pytest that run the test functions of each name. Several files may use a name."""
    found: dict[str, list[str]] = {}
    for path in sorted(ROOT.glob("tests/*/**/test_*.py")):
        for name in re.findall(r"^(?:async )?def (test_\w+)", path.read_text(), re.MULTILINE):
            found.setdefault(name, []).append(f"{path}::{name}")
    return found


def problem_of(bug_name: str, tests: Sequence[str], is_quick: bool) -> str | None:
    """Return why these tests do not detect the bug, or None if one does. is_quick: run only their unmarked cases."""
    plugin = _Plugin(BUGS[bug_name])
    arguments = [location for test in tests for location in locations()[test]]
    if is_quick:
        arguments += ["-m", "not slow"]
    with tempfile.TemporaryDirectory() as folder, redirect_stdout(io.StringIO()):
        code = pytest.main([*OPTIONS, "--basetemp", folder, *arguments], plugins=[plugin])
    if code == pytest.ExitCode.NO_TESTS_COLLECTED:
        return "did not run"
    if plugin.error is None:
        return f"did not fail: pytest ended with {code!r}"
    return None if isinstance(plugin.error, DETECTIONS) else f"crashed: {plugin.error!r}"
