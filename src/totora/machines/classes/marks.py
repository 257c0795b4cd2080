"""Finds the commands, queries and migrations that a class has lost to another decorator or to a second definition.

A wrapper can keep its function anywhere. So each mark leaves a note in the body of its class, which is checked afterwards.
"""

from __future__ import annotations

import inspect
from typing import Final

from ...errors import ConfigurationError

_MARK: Final = "__totora_mark__"
_MARKS: Final = "__totora_marks__"


class _Mark:
    """position: how many names the body had, from its first mark on. is_kept: some class has the marked method."""

    def __init__(self, marked: object, decorator: str, position: int) -> None:
        self.name: Final[str] = getattr(marked, "__name__", "")
        self.kind, self.decorator, self.position = type(marked), decorator, position
        self.is_kept = False


def note_mark(marked: object, decorator: str) -> None:
    """Call this for the result of one of totora's decorators. `functools.wraps` copies the mark to a wrapper."""
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_flags & inspect.CO_OPTIMIZED:  # That of a function.
        frame = frame.f_back
    body = frame.f_locals if frame is not None and "__qualname__" in frame.f_locals else {}
    marks = body.setdefault(_MARKS, [])
    marks.append(mark := _Mark(marked, decorator, len(body) - list(body).index(_MARKS)))
    setattr(marked, _MARK, mark)


def require_visible(kind: type) -> None:
    """Raises ConfigurationError if this class or a mixin has lost a marked method."""
    for base in kind.__mro__:
        members = vars(base)
        found = {name: mark for name, each in members.items() if (mark := _mark_of(each))}
        visible = {name: mark for name, mark in found.items() if isinstance(members[name], mark.kind)}
        for mark in visible.values():
            mark.is_kept = True
        for name, mark in found.items():
            if not mark.is_kept:
                raise _hidden(base, name, mark)
        if _MARKS in members:
            _require_kept(base, visible)
            delattr(base, _MARKS)


def _mark_of(member: object) -> _Mark | None:
    """This runs no code of the member, which may be a lazy proxy."""
    mark = inspect.getattr_static(member, _MARK, None) if callable(member) else None
    return mark if isinstance(mark, _Mark) else None


def _require_kept(kind: type, visible: dict[str, _Mark]) -> None:
    members = vars(kind)
    names = list(members)[list(members).index(_MARKS) :]
    for mark in members[_MARKS]:
        # A decorator below the mark may have dropped the name. It is then the next one that the body has defined.
        name = mark.name if mark.name in members else next(iter(names[mark.position :]), "__")
        if mark.is_kept or name.startswith("__"):
            continue
        if name in visible and mark.decorator == "migration":
            raise ConfigurationError(
                f"the migration {kind.__name__}.{name} is replaced by another one or a command, so it would never run: "
                "give each method its own name and one mark"
            )
        member = members[name]
        if not (isinstance(member, mark.kind) and hasattr(member, _MARK)):  # A transparent proxy works.
            raise _hidden(kind, name, mark)


def _hidden(kind: type, name: str, mark: _Mark) -> ConfigurationError:
    return ConfigurationError(
        f"another decorator or a second definition hides the {mark.decorator} {kind.__name__}.{name}: "
        f"write @{mark.decorator} above all other decorators, and use the name once"
    )
