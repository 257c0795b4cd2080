"""What the pages of tables and indexes share: their limit, and the argument `before`."""

from __future__ import annotations

from typing import Any, Final

from .running import running_here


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
    """The argument `before`, or None. Raises the error of `Running.allow_page_before`.

    owner: the class that has the method `page`.
    """
    if before is OMITTED:
        return None
    if (running := running_here()) is not None:
        running.allow_page_before(owner)
    return before
