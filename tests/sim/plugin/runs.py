"""Runs pytest with the plugin on a generated test file."""

import os
from collections.abc import Callable
from typing import Final

import pytest

from support.waiting import HANG_S
from tests.machinery.programs import Program

type Run = Callable[..., pytest.RunResult]

HEAD: Final = """
import pytest
from totora.sim.workloads.key_value import Append, Command, Get, KeyValue, Put
"""


def run_pytest(pytester: pytest.Pytester, *options: str, is_new: bool = False) -> pytest.RunResult:
    """Run pytest in a separate process.

    is_new: use a new interpreter, which has not imported any module.
    """
    # The fork server has already imported totora, so pytest cannot rewrite its assertions.
    options = *options, "-W", "ignore::pytest.PytestAssertRewriteWarning"
    # pytest-asyncio prints a warning in projects that do not configure it. The other plugins take as long as a short test.
    for plugin in ("asyncio", "anyio", "hypothesispytest"):
        options = *options, "-p", f"no:{plugin}"
    words = ["-m", "pytest", f"--basetemp={pytester.path / 'basetemp'}", *options]
    with Program(words, os.environ, cwd=pytester.path, is_new=is_new) as program:
        out, err = (data.decode().splitlines() for data in program.communicate(timeout=HANG_S))
    return pytest.RunResult(program.wait(), out, err, 0.0)


@pytest.fixture
def run(pytester: pytest.Pytester) -> Run:
    """Run a test file in a separate process, with warnings as errors."""

    def play(source: str, *options: str) -> pytest.RunResult:
        pytester.makepyfile(test_it=HEAD + source)
        return run_pytest(pytester, "-W", "error", "-p", "no:randomly", "-rA", *options)

    return play


def printed(result: pytest.RunResult) -> str:
    return result.stdout.str()
