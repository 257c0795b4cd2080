"""`QueryView`: what a query in a thread sees besides rows, while commands change the state (docs/design/execution.md)."""

from __future__ import annotations

from collections.abc import Hashable, Mapping

from ...ports import CallInterrupted
from .running import HERE


class QueryView:
    """One execution of a query. The event loop waits for it at first, so a short one needs none of this.

    numbers: copies of the numbers that objects have outside of rows, taken before the event loop goes on. None: it waits.
    is_pinned: the query uses objects without rows, which have no earlier versions. So commands should wait for it.
    is_outdated: the state may have changed since the query began. The event loop sets this before the change.

    The two flags need no lock. Each thread sets its own before it acts, and the outcome is dropped if both are set.
    """

    __slots__ = ("is_outdated", "is_pinned", "numbers")

    def __init__(self, *, is_pinned: bool) -> None:
        self.numbers: Mapping[Hashable, int] | None = None
        self.is_pinned = is_pinned
        self.is_outdated = False

    @property
    def is_consistent(self) -> bool:
        """Whether everything that the query has read belongs to one state."""
        return not (self.is_pinned and self.is_outdated)


def as_of_query(key: Hashable, current: int) -> int:
    """A number as it was when this thread's query began.

    current: its value now. The caller has read it first, so it is the right one if there is no copy yet.
    """
    view: QueryView | None = HERE.call.view
    return current if view is None or view.numbers is None else view.numbers.get(key, current)


def use_live_state() -> None:
    """Call this before an object without rows is used. Raises CallInterrupted in a query that must begin again."""
    if (view := HERE.call.view) is not None:
        view.is_pinned = True
        if view.is_outdated:
            raise CallInterrupted
