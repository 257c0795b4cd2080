"""The boundary between a node's process and the simulated world. Every call and effect passes it.

A gate is open, paused (the process is suspended, and calls into it wait) or crashed. After a crash
nothing that the node does has an effect, including its cleanup code.
"""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

from ...raft.system.contexts import KEPT
from .stand_ins import StandIns

ARRIVAL: Final = 0
TIMER: Final = 1
"""The priority of timers. At equal times they run after arrivals, as `ports.Clock.call_at` promises."""

_INSIDE: Final[ContextVar[Gate | None]] = ContextVar("_INSIDE", default=None)
KEPT.append(_INSIDE)


def spend_command_time() -> None:
    """Let the current command take as long as commands take on its node. Does nothing outside of a node."""
    if (gate := Gate.inside()) is not None:
        gate.on_command()


class Gate:
    """Lets the simulator pause or crash one process. All callbacks and effects of the process pass through it.

    crash_after: the number of further effects (sends, writes, syncs) before `on_crash` is called
        instead of the next one. None: never.
    on_command: called for each command that the state machine of a workload executes.
    on_stored: called after each command of a user's stored machine, because a crash can cut a batch there.
    after_step: called after each callback of the process, apart from one that runs within another.
    stand_ins: the clocks and random numbers of its commands. It is None if the process is not a node.
    """

    def __init__(self, on_crash: Callable[[], None] | None = None) -> None:
        self.crashed = False
        self.paused = False
        self.crash_after: int | None = None
        self.effects = 0
        self.on_command: Callable[[], None] = lambda: None
        self.on_stored: Callable[[], None] = lambda: None
        self.after_step: Callable[[], None] = lambda: None
        self.stand_ins: StandIns | None = None
        self._on_crash = on_crash
        self._waiting: tuple[list[Callable[[], object]], list[Callable[[], object]]] = [], []
        self._tasks: dict[asyncio.Task[Any], None] = {}

    @staticmethod
    def inside() -> Gate | None:
        """Return the `Gate` of the simulated process whose code is running, or None if no node's code is running."""
        return _INSIDE.get()

    def enter(self, callback: Callable[[], object], priority: int = ARRIVAL) -> None:
        """Run a callback of the node: now, after `resume` if the node is paused, or never if it has crashed."""
        if self.crashed:
            return
        if self.paused:
            self._waiting[priority].append(callback)
            return
        token = _INSIDE.set(self)
        try:
            callback()
        finally:
            _INSIDE.reset(token)
        if token.old_value is not self:
            self.after_step()

    def allow_effect(self) -> bool:
        """Count an effect of the node, and return whether it takes place. `crash_after` can crash the node before any effect."""
        if self.crashed:
            return False
        self.effects += 1
        if self.crash_after is not None:
            self.crash_after -= 1
            if self.crash_after < 0:
                self.crash_after = None
                if self._on_crash is not None:
                    self._on_crash()
        return not self.crashed

    def adopt(self, task: asyncio.Task[Any]) -> None:
        """Register a task of the node. It is cancelled when the node crashes."""
        self._tasks[task] = None
        task.add_done_callback(lambda ended: self._tasks.pop(ended, None))

    # -- pauses and crashes

    def pause(self) -> None:
        """Suspend the process. Arriving data waits in the buffers of its operating system."""
        self.paused = True

    def resume(self) -> None:
        """Continue the process, and run the waiting callbacks in order, arrivals before timers."""
        self.paused = False
        for priority in (ARRIVAL, TIMER):
            waiting, self._waiting[priority][:] = list(self._waiting[priority]), []
            for callback in waiting:
                self.enter(callback, priority)

    def crash(self) -> None:
        """Crash the process. Its tasks are cancelled, and its further actions have no effect."""
        self.crashed = True
        self._waiting[ARRIVAL].clear()
        self._waiting[TIMER].clear()
        for task in list(self._tasks):
            # Call the method of the class, because the task of a clean stop has its own, which delays a cancellation.
            type(task).cancel(task)
