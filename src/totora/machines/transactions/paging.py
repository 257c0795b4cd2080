"""What the pages of tables and indexes share: their limit, and the argument `before`."""

from __future__ import annotations

from typing import Any, Final

from ...core.rules import Rule
from .running import HERE, running_here


class _Omitted:
    def __repr__(self) -> str:
        return "None"


OMITTED: Final[Any] = _Omitted()
"""The default of `before`. It means the same as None, which earlier releases refuse like any other value."""


def require_limit(limit: int) -> None:
    """Raises ValueError."""
    if type(limit) is not int or limit < 1:
        raise ValueError(f"the limit of a page is 1 or more, not {limit!r}")


def accepted_before(before: Any, owner: str) -> Any:
    """The argument `before`, or None. Raises the TypeError of earlier releases if every node executes an entry of their rules.

    owner: the class that has the method `page`.
    """
    if before is OMITTED:
        return None
    running = running_here()
    is_on_every_node = running is not None and running.moment is not None and HERE.call.new_command is None
    if running is not None and is_on_every_node:
        if running.rules < Rule.PAGES_BEFORE:
            raise TypeError(f"{owner}.page() got an unexpected keyword argument 'before'")
        if running.group is not None:
            running.group.depend_on(Rule.PAGES_BEFORE)
    return before
