"""Tasks that give back locks and jobs. A node, client or process that ends waits briefly for them."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Final

__all__ = ["finish_cleanups", "start_cleanup"]

CLEANUP_S: Final = 0.5

_NAME: Final = "totora-cleanup"


def start_cleanup(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Run `work` in the background. Its errors are ignored, because a lease also ends by expiring."""
    task = loop.create_task(work, name=_NAME)
    task.add_done_callback(lambda task: task.cancelled() or task.exception())
    return task


async def finish_cleanups(*, owns_loop: bool = True) -> None:
    """Wait up to `CLEANUP_S` for the cleanups of the running event loop.

    owns_loop: the loop runs nothing but a node or client and its calls. Then also wait for all cancelled tasks.
    """
    cancelled = [
        task for task in asyncio.all_tasks() if task.cancelling() and task is not asyncio.current_task()
    ]
    if cancelled:
        await asyncio.sleep(0)  # A call that was just cancelled starts its cleanup.
    cleanups = [task for task in asyncio.all_tasks() if task.get_name() == _NAME]
    if tasks := cleanups + (cancelled if owns_loop else []):
        await asyncio.wait(tasks, timeout=CLEANUP_S)
