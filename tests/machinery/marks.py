"""Marks that tests of several folders share."""

from typing import Final

import pytest

LEAVES_COROUTINES: Final = pytest.mark.filterwarnings(
    "ignore:coroutine .* was never awaited:RuntimeWarning",
    # If the collector runs inside the constructor of a named tuple, CPython fails to import `warnings` for that warning.
    "ignore:Exception ignored.*<coroutine object:pytest.PytestUnraisableExceptionWarning",
)
"""For a test that interrupts a call or a node, and so leaves coroutines that are never awaited."""
