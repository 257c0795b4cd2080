"""`Wakeups`: calls a function again, in the next iteration of the event loop or after some time."""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from ...ports import Clock, Timer


class _Alarm(NamedTuple):
    due_ns: int
    timer: Timer


class Wakeups:
    """Schedules calls of one function. At most one from `soon` and one from `within` are pending.

    guard: calls a function, unless the node has stopped.
    is_soon: the function will be called in the next iteration of the event loop.
    """

    def __init__(self, clock: Clock, guard: Callable[..., None], function: Callable[[], None]) -> None:
        self._clock: Final = clock
        self._guard: Final = guard
        self._function: Final = function
        self._alarm: _Alarm | None = None
        self.is_soon = False

    def soon(self) -> None:
        if not self.is_soon:
            self.is_soon = True
            self._clock.call_soon(partial(self._guard, self._on_next_iteration))

    def within(self, wait_ns: int) -> None:
        due_ns = self._clock.now_ns() + wait_ns
        if self._alarm is None or due_ns < self._alarm.due_ns:
            self.cancel_timer()
            self._alarm = _Alarm(due_ns, self._clock.call_at(due_ns, partial(self._guard, self._on_timer)))

    def cancel_timer(self) -> None:
        if self._alarm is not None:
            self._alarm.timer.cancel()

    def _on_next_iteration(self) -> None:
        self.is_soon = False
        self._function()

    def _on_timer(self) -> None:
        self._alarm = None
        self._function()
