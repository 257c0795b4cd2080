"""Gives decoded dataclasses the defaults that their constructors would have set.

If the data lacks a field and the class has its default as an attribute, msgspec leaves the field unset. Reading it
gives the default, but `vars` and all later encodings lack it. So equal records would give different results.
"""

from __future__ import annotations

from itertools import repeat
from typing import Any

from .layout import Layout

__all__ = ["set_defaults"]


def set_defaults(root: object, layout: Layout) -> None:
    """Complete a value that was just decoded, at every depth."""
    waiting: list[tuple[Any, Layout]] = [(root, layout)]
    while waiting:
        value, layout = waiting.pop()
        if (variant := layout.get(type(value))) is None:
            continue
        if (defaults := variant.class_defaults) and not defaults.keys() <= (found := value.__dict__).keys():
            found.update(defaults | found)
        for branch in variant.branches_to_defaults:
            waiting += zip(branch.take((value,)), repeat(branch.layout))
