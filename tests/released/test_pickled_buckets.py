"""A custom state machine may pickle its `Buckets` in a snapshot, which nodes of other releases restore."""

import pytest

from tests.released.release import python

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


def test_pickled_buckets_are_restored_in_both_directions(package, tmp_path):
    starts = [int(python("-c", PROGRAM, cwd=tmp_path, source=each)) for each in (package, None, package)]
    assert starts == [1, 2, 3]
