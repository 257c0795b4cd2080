"""Warns of likely mistakes in a user's class, without ever stopping its program."""

from __future__ import annotations

import warnings

from ..raft.api.lines import Line


def warn_without_raising(text: str, line: Line | None) -> None:
    """Issue a RuntimeWarning at this line. If a filter turns it into an error, show it instead.

    The code may be correct, so a filter must not fail its command, or the start of its node.
    """
    file, number, module = line or Line(__file__, 0, __name__)
    try:
        warnings.warn_explicit(text, RuntimeWarning, file, number, module)
    except RuntimeWarning as warning:
        warnings.showwarning(warning, RuntimeWarning, file, number)
