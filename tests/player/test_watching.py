"""Tests the runs of the page 'Raft by watching'. `make docs` plays all of them."""

import ast
import re
from itertools import pairwise
from pathlib import Path
from typing import Final

import pytest

from docs.runs import RUNS, page_of
from tests.player.runs import data_of
from totora.player.data import KINDS

DOCS: Final = Path(__file__).parents[2] / "docs"
PAGE: Final = DOCS / "guide" / "raft-by-watching.md"


@pytest.mark.slow
def test_figure_8_shows_why_the_old_entry_is_not_committed() -> None:
    """An entry of an old term is on a majority. The leader does not commit it, and another entry replaces it."""
    data = data_of(page_of(RUNS["figure-8"]))
    texts = [data["texts"][number] for number in data["short"]]
    refuses = "1 must not commit entry 2 (tea) yet"
    replaces = next(text for text in texts if text.startswith("3 deletes all entries after 1"))
    assert texts.index(refuses) < texts.index(replaces)
    assert "milk" in replaces


@pytest.mark.slow
@pytest.mark.parametrize("name", RUNS)
def test_run_does_what_its_notes_say(name: str) -> None:
    assert KINDS.index("note") in data_of(page_of(RUNS[name]))["kinds"]


def test_each_note_follows_an_assertion() -> None:
    """The runs are played with the current code, so a change of Raft's timing could make any note untrue."""
    module = ast.parse((DOCS / "runs.py").read_text("utf-8"))
    before_notes = [
        before
        for script in module.body
        if isinstance(script, ast.FunctionDef)
        for before, statement in pairwise(script.body)
        if ast.unparse(statement).startswith("story.note(")
    ]
    assert len(before_notes) > len(RUNS)
    assert [ast.unparse(each) for each in before_notes if not isinstance(each, ast.Assert)] == []


def test_page_shows_every_run() -> None:
    assert re.findall(r"^```{run} (.+)$", PAGE.read_text("utf-8"), re.MULTILINE) == list(RUNS)
