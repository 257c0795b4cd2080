"""The program with which each release has pickled its `Buckets`."""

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
