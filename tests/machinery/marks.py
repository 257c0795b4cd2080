"""Marks that tests of several folders share."""

import sys
from typing import Final

import pytest

LEAVES_COROUTINES: Final = pytest.mark.filterwarnings(
    "ignore:coroutine .* was never awaited:RuntimeWarning",
    # If the collector runs inside the constructor of a named tuple, CPython fails to import `warnings` for that warning.
    "ignore:Exception ignored.*<coroutine object:pytest.PytestUnraisableExceptionWarning",
)
"""For a test that interrupts a call or a node, and so leaves coroutines that are never awaited."""


def needs_linux(what: str) -> pytest.MarkDecorator:
    """Return a mark that skips a test on other systems, because they lack `what`."""
    return pytest.mark.skipif(sys.platform != "linux", reason=f"needs {what} of Linux")
