"""Tests of a crash before each disk operation of a long sequence of writes. No acknowledged data is lost."""

import pytest

from tests.machinery.sizes import sized
from tests.raft.storage.crash_points import crash_before
from tests.raft.storage.crashing import CRASHES, Crash


@pytest.mark.parametrize("crash", CRASHES)
def test_crash_before_any_operation_loses_nothing(crash: Crash) -> None:
    """At small sizes, each operation is tested with one kind of crash only."""
    number = CRASHES.index(crash)
    while crash_before(number, crash, seed=number):
        number += sized(small=len(CRASHES), large=1)
    assert number > 150, "the story is long enough to be worth telling"
