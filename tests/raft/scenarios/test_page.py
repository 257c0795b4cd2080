"""docs/design/testing.md names tests that are there."""

import re
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[3]
PAGE: Final = (ROOT / "docs/design/testing.md").read_text()
ROWS: Final = [row for row in PAGE.split("## Regression scenarios")[1].splitlines() if row.startswith("| `")]


def test_each_scenario_has_a_test() -> None:
    source = "".join(path.read_text() for path in (ROOT / "tests/raft").rglob("test_*.py"))
    tests = re.findall(r"^def test_(\w+)", source, re.MULTILINE)
    names = [row.split("`")[1] for row in ROWS]
    assert [name for name in names if not any(test.startswith(name) for test in tests)] == []


def test_scenario_count() -> None:
    assert len(ROWS) == 25
