"""`QueryView`: what a query in a thread sees besides rows, while commands change the state
(docs/appendix/design/execution.md).
"""

from collections.abc import Hashable, Mapping

from ...ports import CallInterrupted
from ...state.machine.view import View
from .running import HERE


class QueryView(View):
    """The execution of a query in a thread, during which commands may change the state.

    If the query uses objects without rows, which have no earlier versions, it sets `is_pinned`. The event loop waits
    for the query at first, so the state does not change during a short one.

    numbers: copies of the counters that objects have outside of rows, taken before the event loop continues. It is None
        while the loop waits.
    """

    numbers: Mapping[Hashable, int] | None = None


def as_of_query(key: Hashable, current: int) -> int:
    """Return the value that a counter outside of rows had when this thread's query began.

    current: its value now. The caller has read it first, so it is the right one if there is no copy yet.
    """
    view: QueryView | None = HERE.call.view
    return current if view is None or view.numbers is None else view.numbers.get(key, current)


def use_live_state() -> None:
    """Note that the current query is about to read an object whose state is not stored as rows, such as a `Dict`.

    Only rows can be read as they were when the query began. So this raises CallInterrupted if the state may have
    changed since then, and the query must begin again.
    """
    if (view := HERE.call.view) is not None:
        view.is_pinned = True
        if view.is_outdated:
            raise CallInterrupted
