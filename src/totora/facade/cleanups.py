"""Tasks that give back locks and jobs. A node, client or process that ends waits briefly for them."""

import asyncio
from collections.abc import Coroutine
from typing import Any, Final
from weakref import WeakSet

CLEANUP_S: Final = 0.5

NESTING_MAX: Final = 8
"""The number of nested task groups through which `finish_cleanups` lets a cancellation propagate.

Each of them takes one iteration of the event loop.
"""

_NAME: Final = "totora-cleanup"

_holders: Final = WeakSet[asyncio.Task[Any]]()


def register_holder() -> None:
    """Record that the current task uses a lease, so that `finish_cleanups` waits for it if it is cancelled."""
    if (task := asyncio.current_task()) is not None and task not in _holders:
        _holders.add(task)
        # A callback of the task removes it from the set. If a finalizer did that, Python would ignore an exception that
        # a signal handler raises meanwhile.
        task.add_done_callback(_holders.discard)


def start_cleanup(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Run `work` in the background. Its errors are ignored, because a lease also ends by expiring.

    The request or timer that it waits for keeps the task alive.
    """
    task = loop.create_task(work, name=_NAME)
    task.add_done_callback(lambda task: task.cancelled() or task.exception())
    return task


async def finish_cleanups(*, owns_loop: bool = True) -> None:
    """Wait up to `CLEANUP_S` until the tasks of the running event loop have given back their locks and jobs.

    These are the tasks of `start_cleanup`, and the cancelled tasks that have called `register_holder`.

    owns_loop: the loop runs nothing but a node or client and its calls. Then also wait for all cancelled tasks.
    """
    if _cancelled():
        for _ in range(1 + NESTING_MAX):
            await asyncio.sleep(0)
    tasks = [task for task in asyncio.all_tasks() if task.get_name() == _NAME]
    tasks += [task for task in _cancelled() if owns_loop or task in _holders]
    if tasks:
        await asyncio.wait(tasks, timeout=CLEANUP_S)


def _cancelled() -> list[asyncio.Task[Any]]:
    return [task for task in asyncio.all_tasks() if task.cancelling() and task is not asyncio.current_task()]
