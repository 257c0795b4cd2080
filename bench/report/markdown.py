"""Formats paragraphs, lists and tables."""

import textwrap
from collections.abc import Iterable, Sequence
from typing import Final

from bench.report.results import Results

__all__ = ["NOT_MEASURED", "TRIAL", "listed", "paragraph", "table", "with_trial_warning"]

NOT_MEASURED: Final = "Not measured."
TRIAL: Final = "These figures are from a trial run, and mean nothing."


def paragraph(text: str, indent: str = "") -> str:
    """indent: that of the lines after the first."""
    return textwrap.fill(text, 100, subsequent_indent=indent, break_on_hyphens=False, break_long_words=False)


def with_trial_warning(results: Results, text: str) -> str:
    return paragraph(f"**{TRIAL}** {text}" if results.is_trial else text)


def listed(items: Sequence[str]) -> str:
    """Join the items like `a, b and c`."""
    return " and ".join(filter(None, [", ".join(items[:-1]), *items[-1:]]))


def table(header: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    first, *rest = (f"| {' | '.join(map(str, row))} |" for row in (header, *rows))
    return "\n".join([first, "|---" * len(header) + "|", *rest]) if rest else NOT_MEASURED
