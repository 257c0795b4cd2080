"""Finds the stack frame of the user's code that receives a time or a random number, even through a library."""

import sys
from types import FrameType
from typing import Final

TRANSPARENT: Final = frozenset(("random", "secrets", "uuid", "datetime", "_strptime", "tempfile"))
"""Modules that pass times or random numbers on to their callers, so `caller_of` skips their frames.

Such a module of totora sets `__totora_transparent__`.
"""

TOOLS: Final = frozenset(
    (
        "_pytest",
        "pytest",
        "pluggy",
        "pytest_timeout",
        "xdist",
        "execnet",
        "hypothesis",
        "coverage",
        "IPython",
        "ipykernel",
    )
)
"""Test tools and interactive shells, which may interrupt other code to read the time."""

EXEMPT: Final = frozenset(sys.stdlib_module_names - {"__main__"}) | TOOLS
"""Packages that may read clocks and draw random numbers for their own purposes."""


def package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


def caller_of(frame: FrameType | None) -> FrameType | None:
    """Return the frame that gets the result of a call in `frame`, skipping frames that only pass it on.

    Returns None if there is no such frame, if it is the top level of a module, or if its package is in `EXEMPT`.
    """
    while frame is not None and _passes_on(frame):
        frame = frame.f_back
    if frame is None or frame.f_code.co_name == "<module>" or package_of(frame) in EXEMPT:
        return None
    return frame


def _passes_on(frame: FrameType) -> bool:
    code = frame.f_code
    # A generated `__init__`, such as that of a dataclass, has a file name like "<string>".
    is_generated = code.co_name == "__init__" and code.co_filename.startswith("<")
    names = frame.f_globals
    return is_generated or names.get("__name__") in TRANSPARENT or "__totora_transparent__" in names
