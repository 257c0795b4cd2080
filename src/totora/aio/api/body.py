"""`Body`: the body of an `async with` block that is cancelled when its lock or leadership is lost, or its node stops."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from ..system.running_loop import current_loop


class Body:
    """Create it in `__aenter__`, in the task that runs the body.

    is_cancelled: `cancel` was called.
    """

    def __init__(self) -> None:
        task: asyncio.Task[Any] | None = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"
        self._task = task
        self._cancelled_before = task.cancelling()
        self.is_cancelled = False
        self._has_ended = False

    @property
    def task_has_ended(self) -> bool:
        return self._task.done()

    def cancel(self) -> None:
        """Cancel the body, from any thread. The block must raise another error instead of `asyncio.CancelledError`."""
        loop = self._task.get_loop()
        if current_loop() is not loop:
            with suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(self.cancel)
        elif asyncio.current_task() is self._task:
            # If the body ended without another `await`, Python before 3.13 would cancel the code after the block.
            loop.call_soon(self.cancel)
        elif not self._has_ended:
            self.is_cancelled = True
            self._task.cancel()

    def ended_by_cancel(self, error: BaseException | None) -> bool:
        """Call it once in `__aexit__`. Whether the body ended because of `cancel`, and the task was not cancelled too."""
        self._has_ended = True
        if not self.is_cancelled or self._task is not asyncio.current_task():
            return False
        return self._task.uncancel() <= self._cancelled_before and isinstance(error, asyncio.CancelledError)
