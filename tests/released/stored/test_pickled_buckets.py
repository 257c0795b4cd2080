"""A custom state machine may pickle its `Buckets` in a snapshot, so those of every release are restored."""

import pytest

from tests.released.release import data, python
from tests.released.stored.pickling import PROGRAM

pytestmark = pytest.mark.slow


def test_pickled_buckets_are_restored(release, tmp_path):
    data(tmp_path, release, "buckets")
    assert python("-c", PROGRAM, cwd=tmp_path) == "2\n"
