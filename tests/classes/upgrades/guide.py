"""Reads the tables and lists of outcomes in the reference."""

from itertools import chain, takewhile
from pathlib import Path

PAGES = [
    Path(__file__).parents[3] / "docs/appendix/reference" / name
    for name in ("edits.md", "plain-corner-cases.md")
]


def rows(title):
    """The cells of the table with this title of the first column."""
    text = "\n".join(page.read_text() for page in PAGES)
    _head, _rule, *lines = takewhile(bool, text[text.index(f"| {title} |") :].splitlines())
    return [[cell.strip() for cell in line[1:-1].split("|")] for line in lines]


def listed_edits():
    """Each edit in the two lists of the first page, with its outcome."""
    for outcome in "kept", "refused":
        _, after = PAGES[0].read_text().split(f"These edits are **{outcome}**:\n\n")
        yield from ((line.removeprefix("* "), outcome) for line in takewhile(bool, after.splitlines()))


def documented(title="edit", execute_on="all"):
    """The outcomes by edit and situation. title: that of the first column.

    An optional third column has exceptions, in the form `detected: one / another; refused: a third`.
    """
    situations = [name for name, _ in rows("situation")]
    outcomes = {}
    tables = listed_edits() if title == "edit" else rows(title), rows(f"{title} on every node")
    for edit, usual, *exceptions in chain(*(tables if execute_on == "all" else reversed(tables))):
        outcomes[edit] = dict.fromkeys(situations, usual)
        for exception in filter(None, "".join(exceptions).split("; ")):
            outcome, names = exception.split(": ")
            outcomes[edit] |= dict.fromkeys(names.split(" / "), outcome)
    return outcomes
