"""Lines of the user's program."""

from __future__ import annotations

import sys
from typing import NamedTuple


class Line(NamedTuple):
    """A line of the user's program."""

    file: str
    number: int
    module: str


def users_line() -> Line | None:
    """The innermost line of this thread outside of totora and the standard library."""
    frame = sys._getframe().f_back
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        package = module.partition(".")[0]
        if package != "totora" and package not in sys.stdlib_module_names:
            return Line(frame.f_code.co_filename, frame.f_lineno, module)
        frame = frame.f_back
    return None
