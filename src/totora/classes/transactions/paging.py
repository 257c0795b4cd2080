"""What the pages of tables and indexes share: their limit, and the argument `before`."""

from typing import Any, Final

from .running import running_here


class _Omitted:
    def __repr__(self) -> str:
        return "None"


OMITTED: Final[Any] = _Omitted()
"""The default of the argument `before`, which has the same meaning as None.

It must be distinguishable, because earlier releases lack the argument, and so refuse even `before=None`.
"""


def require_limit(limit: int) -> None:
    """Check that the limit of a page is a positive integer, or raise ValueError."""
    if type(limit) is not int or limit < 1:
        raise ValueError(f"the limit of a page is 1 or more, not {limit!r}")


def accepted_before(before: Any, owner: str) -> Any:
    """Return the argument `before` of a page, or None if it was omitted.

    owner: the name of the class that has the method `page`.

    Raises TypeError if every node executes the entry, and its feature level predates that argument.
    """
    if before is OMITTED:
        return None
    if (running := running_here()) is not None:
        running.allow_page_before(owner)
    return before
