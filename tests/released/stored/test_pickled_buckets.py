"""A custom state machine may pickle its `Buckets` in a snapshot, so those of every release are restored."""

import pytest

from tests.released.release import data, python

pytestmark = pytest.mark.slow

PROGRAM = """
import pickle
from pathlib import Path

file = Path("snapshot")
restored = pickle.loads(file.read_bytes()) if file.exists() else None  # Nothing of totora is imported yet.

from totora.machines import Buckets

state = restored or Buckets([("starts", 0)])
assert type(state) is Buckets
state["starts"] += 1
file.write_bytes(pickle.dumps(state))
print(state["starts"])
"""


def test_pickled_buckets_are_restored(release, tmp_path):
    data(tmp_path, release, "buckets")
    assert python("-c", PROGRAM, cwd=tmp_path) == "2\n"
