"""Runs the tests that a bug names, with the bug inserted. This starts pytest, so it needs a process without pytest."""

from __future__ import annotations

import io
import tempfile
from collections.abc import Sequence
from contextlib import redirect_stdout
from pathlib import Path
from typing import Final

import pytest

from tests.machinery.costs import Function
from tests.machinery.levels import level
from tests.mutants import BUGS, Bug
from totora.errors import RaftError

__all__ = ["ROOT", "problem_of"]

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


def problem_of(bug_name: str, tests: Sequence[Function]) -> str | None:
    """Return why these tests do not detect the bug. None: one of them does."""
    plugin = _Plugin(BUGS[bug_name])
    arguments = [f"{ROOT / 'tests' / file}::{name}" for file, name in tests]
    if level() == "quick":
        arguments += ["-m", "not ci"]  # Naming a test would also run its marked cases.
    with tempfile.TemporaryDirectory() as folder, redirect_stdout(io.StringIO()):
        code = pytest.main([*OPTIONS, "--basetemp", folder, *arguments], plugins=[plugin])
    if plugin.error is None:
        return f"did not fail: pytest ended with {code!r}"
    return None if isinstance(plugin.error, DETECTIONS) else f"crashed: {plugin.error!r}"
