"""docs/design/testing.md names tests that are there."""

from __future__ import annotations

import ast
import re
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).parents[3]
PAGE: Final = (ROOT / "docs/design/testing.md").read_text()
ROWS: Final = [row for row in PAGE.split("## Regression scenarios")[1].splitlines() if row.startswith("| `")]


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.split("`")[1])
def test_each_scenario_has_a_test(row: str) -> None:
    name, *files = re.findall(r"`([^`]+)`", row)
    assert files
    for file in files:
        tree = ast.parse((ROOT / file).read_text())
        tests = {node.name for node in tree.body if isinstance(node, ast.FunctionDef)}
        assert any(test.startswith(f"test_{name}") for test in tests), file


def test_scenario_count() -> None:
    assert len(ROWS) == 25
