"""Tests of a crash before each disk operation of a long sequence of writes. No acknowledged data is lost."""

from __future__ import annotations

import pytest

from tests.machinery.levels import by_level
from tests.raft.storage.crash_points import crash_before
from tests.raft.storage.crashing import CRASHES, Crash


@pytest.mark.parametrize("crash", CRASHES)
def test_crash_before_any_operation_loses_nothing(crash: Crash) -> None:
    """At the quick level, each operation is tested with one kind of crash only."""
    number = CRASHES.index(crash)
    while crash_before(number, crash, seed=number):
        number += by_level(quick=len(CRASHES), ci=1)
    assert number > 150, "the story is long enough to be worth telling"
