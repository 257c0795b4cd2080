"""Tests reach the parts of a node only through `tests.machinery.probe`."""

import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

TESTS = Path(__file__).parents[1]
PRIVATE = re.compile(r"(?<!\bself)\._(started\(\)|(runtime|applier|local_machine)\b)")


@pytest.mark.required
def test_only_the_probe_reaches_into_a_node():
    # Seeded bugs quote the source.
    files = [path for path in TESTS.rglob("*.py") if path.name != "probe.py" and path.parent.name != "bugs"]
    assert [str(path.relative_to(TESTS)) for path in files if PRIVATE.search(path.read_text())] == []
