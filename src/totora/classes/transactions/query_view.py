"""`QueryView`: what a query in a thread sees besides rows, while commands change the state (docs/design/execution.md)."""

from __future__ import annotations

from collections.abc import Hashable, Mapping

from ...ports import CallInterrupted
from ...state.machine.view import View
from .running import HERE


class QueryView(View):
    """It is pinned if the query uses objects without rows. The event loop waits at first, so a short query needs none of this.

    numbers: copies of the numbers that objects have outside of rows, taken before the event loop goes on. None: it waits.
    """

    numbers: Mapping[Hashable, int] | None = None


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
