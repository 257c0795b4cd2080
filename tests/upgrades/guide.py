"""Reads the table of outcomes in the reference."""

from itertools import takewhile
from pathlib import Path

PAGE = Path(__file__).parents[2] / "docs/reference/edits.md"


def rows(title):
    """The cells of the table with this title of the first column."""
    text = PAGE.read_text()
    _head, _rule, *lines = takewhile(bool, text[text.index(f"| {title} |") :].splitlines())
    return [[cell.strip() for cell in line[1:-1].split("|")] for line in lines]


def documented(title="edit"):
    """The outcomes on the page, by edit and situation. title: that of the first column.

    Exceptions have the form `detected: one / another; refused: a third`.
    """
    situations = [name for name, _ in rows("situation")]
    outcomes = {}
    for edit, usual, exceptions in rows(title):
        outcomes[edit] = dict.fromkeys(situations, usual)
        for exception in filter(None, exceptions.split("; ")):
            outcome, names = exception.split(": ")
            outcomes[edit] |= dict.fromkeys(names.split(" / "), outcome)
    return outcomes
