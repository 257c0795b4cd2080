"""Reads the table of outcomes in the guide to upgrades."""

from itertools import takewhile
from pathlib import Path

GUIDE = Path(__file__).parents[2] / "docs/guide/upgrades.md"


def documented(title="edit"):
    """The outcomes in the guide, by edit and situation. title: that of the first column."""
    text = GUIDE.read_text()
    lines = takewhile(bool, text[text.index(f"| {title} | clean stop |") :].splitlines())
    head, _, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in lines)
    return {row[0]: dict(zip(head[1:], row[1:], strict=True)) for row in rows}
