"""Tests of `totora demo --tour`."""

from pathlib import Path

import pytest

from tests.cli.shell import python, totora
from tests.machinery.sizes import sized

pytestmark = pytest.mark.slow

SIZE, LEFT = sized(small=(2, 1), large=(5, 3))
"""The number of members after the first and the last phase of the tour."""
TOUR = f"""
import sys
from totora.cli.demo import tour as demo_tour
from totora.cli.main import main
demo_tour.SIZE, demo_tour.LEFT = {SIZE}, {LEFT}
sys.argv = ["totora", "demo", "--tour", "--json"]
main()
"""


def test_tour_loses_nothing() -> None:
    """The members change from one node to SIZE nodes, to SIZE others, and to LEFT of them. The logs of these are checked."""
    ended = python("-c", TOUR)
    assert (ended.code, ended.err) == (0, "")
    events = [record["event"] for record in ended.objects]
    assert events == [
        "started",
        *["added"] * (SIZE - 1),
        *["replaced"] * SIZE,
        *["removed"] * (SIZE - LEFT),
        "acknowledged",
        "verified",
    ]
    left = [*range(2 * SIZE + 1 - LEFT, 2 * SIZE + 1)]
    assert [record["members"] for record in ended.objects if "members" in record][-1] == left
    assert ended.objects[-1]["entries"] >= ended.objects[-2]["acknowledged"] > 0
    assert ended.objects[-2]["longest_pause_s"] > 0


def test_tour_rejects_input_options(tmp_path: Path) -> None:
    for words in (["--entries", "100"], [str(tmp_path)]):
        ended = totora("demo", "--tour", *words)
        assert ended.code == 2
        assert "--tour has its own lines" in ended.err
