"""Entries of rules 0 keep their effect, although their commands call other commands, which later rules refuse."""

import json

import pytest

from tests.released.release import data
from tests.released.shelves import Shelf

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("release", ["55eaf35"])
def test_inner_calls_are_not_executed_again(release, tmp_path):
    """Such commands lie before and after the snapshot. The later program has renamed an attribute."""
    data(tmp_path, release, "nested_calls")
    expected = json.loads((tmp_path / "expected.json").read_text())
    assert expected.count("end") == 2
    for checkpoint in tmp_path.glob("*/*.checkpoint"):
        checkpoint.unlink()
    with Shelf.alone(None, tmp_path) as node:
        assert node.ask("state") == expected
        assert "call add.direct(...) there" in node.ask("add_twice pear")
