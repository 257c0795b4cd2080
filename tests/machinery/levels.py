"""The test level. It decides the size of long tests, and `selection.py` uses it to decide which tests run.

`LEVEL=quick` is the default and uses small sizes. `LEVEL=ci` and `LEVEL=all` use large sizes, and allow no skipped test.
"""

from __future__ import annotations

import os
from typing import Literal, TypeAlias, TypeVar, cast, get_args

__all__ = ["Level", "by_level", "level"]

Level: TypeAlias = Literal["quick", "ci", "all"]
T = TypeVar("T")


def level() -> Level:
    """Return the level of this run."""
    named = os.environ.get("LEVEL") or "quick"
    if named not in get_args(Level):
        raise ValueError(f"LEVEL is {named!r}, but may be one of {', '.join(get_args(Level))}")
    return cast("Level", named)


def by_level(*, quick: T, ci: T) -> T:
    """Return the size for this run, for example `range(by_level(quick=20, ci=2_000))`. LEVEL=all uses `ci` too."""
    return quick if level() == "quick" else ci
