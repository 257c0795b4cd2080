"""Nodes of the last release restore the `Buckets` that a custom state machine has pickled with the current package."""

import pytest

from tests.released.release import LIVE, python
from tests.released.stored.test_pickled_buckets import PROGRAM

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("release", LIVE)]


def test_pickled_buckets_are_restored_in_both_directions(package, tmp_path):
    starts = [int(python("-c", PROGRAM, cwd=tmp_path, source=each)) for each in (package, None, package)]
    assert starts == [1, 2, 3]
