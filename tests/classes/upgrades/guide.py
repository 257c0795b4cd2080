"""Reads the tables of outcomes in the reference."""

from itertools import chain, takewhile
from pathlib import Path

PAGES = [
    Path(__file__).parents[3] / "docs/reference" / name for name in ("edits.md", "plain-corner-cases.md")
]


def rows(title):
    """The cells of the table with this title of the first column."""
    text = "\n".join(page.read_text() for page in PAGES)
    _head, _rule, *lines = takewhile(bool, text[text.index(f"| {title} |") :].splitlines())
    return [[cell.strip() for cell in line[1:-1].split("|")] for line in lines]


def documented(title="edit", execute_on="all"):
    """The outcomes by edit and situation. title: that of the first column.

    An optional third column has exceptions, in the form `detected: one / another; refused: a third`.
    """
    situations = [name for name, _ in rows("situation")]
    outcomes = {}
    tables = rows(title), rows(f"{title} on every node")
    for edit, usual, *exceptions in chain(*(tables if execute_on == "all" else reversed(tables))):
        outcomes[edit] = dict.fromkeys(situations, usual)
        for exception in filter(None, "".join(exceptions).split("; ")):
            outcome, names = exception.split(": ")
            outcomes[edit] |= dict.fromkeys(names.split(" / "), outcome)
    return outcomes
