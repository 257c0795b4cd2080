"""The names under which classes are sent and stored, as `module:name`.

Results name the classes of exceptions, and of values without an annotation. Other releases read and compare these names, so a
class of totora keeps its name when its module moves. `tests/released/test_class_names.py` finds those that need `encoded_as`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

C = TypeVar("C", bound=type)

FIXED_NAMES: Final[dict[str, str]] = {}
"""The encoded name of each imported class with `encoded_as`, by the `module:name` of its definition."""

_CLASSES: Final[dict[str, type]] = {}


def encoded_as(name: str, *earlier: str) -> Callable[[C], C]:
    """Fix the name of a class, but not of its subclasses. earlier: its names in older releases, which are only decoded."""

    def register(kind: C) -> C:
        FIXED_NAMES[_path_of(kind)] = name
        _CLASSES.update(dict.fromkeys((name, *earlier), kind))
        return kind

    return register


def encoded_name(kind: type) -> str:
    path = _path_of(kind)
    return FIXED_NAMES.get(path, path)


def class_encoded_as(name: str) -> type | None:
    """The class with this fixed name, if its module is imported."""
    return _CLASSES.get(name)


def _path_of(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"
