"""Marks that tests of several folders share."""

import math
import sys
from collections.abc import Iterable
from typing import Final

import pytest

LEAVES_COROUTINES: Final = pytest.mark.filterwarnings(
    "ignore:coroutine .* was never awaited:RuntimeWarning",
    # If the collector runs inside the constructor of a named tuple, CPython fails to import `warnings` for that warning.
    "ignore:Exception ignored.*<coroutine object:pytest.PytestUnraisableExceptionWarning",
)
"""For a test that interrupts a call or a node, and so leaves coroutines that are never awaited."""


def is_marked(item: pytest.Item) -> bool:
    """Return whether a case has a mark that keeps it out of `make test`."""
    return any(mark.name in ("slow", "release") for mark in item.iter_markers())


def marked(
    values: Iterable[object], *, slow_from: float = math.inf, release_from: float = math.inf
) -> list[object]:
    """Return the values of one parameter, with the marks `slow` and `release` from these positions on.

    With `marked(range(50), slow_from=2, release_from=10)`, `make test` tries two seeds, and `make test-all` ten.
    """
    starts = (pytest.mark.slow, slow_from), (pytest.mark.release, release_from)
    return [
        pytest.param(value, marks=[mark for mark, start in starts if position >= start])
        for position, value in enumerate(values)
    ]


def needs_linux(what: str) -> pytest.MarkDecorator:
    """Return a mark that skips a test on other systems, because they lack `what`."""
    return pytest.mark.skipif(sys.platform != "linux", reason=f"needs {what} of Linux")
