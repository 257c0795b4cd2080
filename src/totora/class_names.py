"""The names under which classes are sent and stored, as `module:name`.

Results name the classes of exceptions, and of values without an annotation. Other releases read and compare these names, so a
class of totora keeps its name when its module moves. `tests/released/test_class_names.py` finds those that need `encoded_as`.
"""

from collections.abc import Callable
from typing import Final

FIXED_NAMES: Final[dict[str, str]] = {}
"""The encoded name of each imported class with `encoded_as`, by the `module:name` of its definition."""

_CLASSES: Final[dict[str, type]] = {}


def encoded_as[C: type](name: str, *earlier: str) -> Callable[[C], C]:
    """Return a class decorator that fixes the name under which a class is sent and stored. Subclasses keep their own.

    earlier: the names that the class had in older releases. They are still decoded, but never written.
    """

    def register(kind: C) -> C:
        FIXED_NAMES[_path_of(kind)] = name
        _CLASSES.update(dict.fromkeys((name, *earlier), kind))
        return kind

    return register


def encoded_name(kind: type) -> str:
    path = _path_of(kind)
    return FIXED_NAMES.get(path, path)


def class_encoded_as(name: str) -> type | None:
    """Return the class to which `encoded_as` has given this name, or None if no imported module has such a class."""
    return _CLASSES.get(name)


def _path_of(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"
