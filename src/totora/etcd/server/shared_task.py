"""`SharedTask`: work that thousands of calls wait for."""

import asyncio
from collections.abc import Coroutine
from typing import Any, Final

from ...raft.api.futures import new_future, settle
from ...raft.system.dialling import task_of
from .sender import when_done


class SharedTask:
    """A task that continues when a caller is cancelled. With `asyncio.shield`, cancelling all takes quadratic time."""

    def __init__(self, work: Coroutine[Any, Any, None]) -> None:
        self._callers: dict[asyncio.Future[None], None] = {}
        self.task: Final[asyncio.Future[None]] = when_done(task_of(work), self._finish)

    async def wait(self) -> None:
        """Wait for the task, which must be unfinished. Raises its error, or NodeStopped if it is cancelled."""
        done: asyncio.Future[None] = new_future()
        self._callers[done] = None
        try:
            await done
        finally:
            del self._callers[done]

    def _finish(self, error: Exception | None) -> None:
        for done in self._callers:
            settle(done, error)
