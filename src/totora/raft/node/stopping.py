"""Runs the clean stop of a node in a task that survives a cancellation for a limited time.

A program often ends by cancelling the task that owns its node, and `asyncio.run` then cancels all other tasks. If that
ended the stop, the node would save no checkpoint, and the next release would execute acknowledged commands again.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Final

GRACE_S: Final = 5.0
"""How long a cancelled stop continues. The limit lets a process end although its state machine or disk is stuck."""


def start_stop(steps: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
    """Run `steps` in a task whose cancellation takes effect only after `GRACE_S`, and for which `asyncio.run` waits."""
    is_loop_ending = False

    def cancel_later(msg: object = None) -> bool:
        task.get_loop().call_later(GRACE_S, type(task).cancel, task, msg)
        return not task.done()

    async def keep_loop_running() -> AsyncGenerator[None]:
        # `asyncio.run` waits only for the tasks that it has cancelled, and one of them may start this task afterwards.
        # But it then closes all asynchronous generators, and waits for that too.
        nonlocal is_loop_ending
        try:
            yield
        except GeneratorExit:
            is_loop_ending = True
            if task.cancel():
                await asyncio.wait([task])

    async def run() -> None:
        nonlocal is_loop_ending
        guard = keep_loop_running()
        try:
            await anext(guard)
        except ResourceWarning:
            # The loop is already closing its generators, one of which stops the node, and warnings are errors.
            is_loop_ending = True
        try:
            await steps()
        finally:
            if not is_loop_ending:
                await anext(guard, None)

    task = asyncio.ensure_future(run())
    # Shielding an inner task would not help, because `asyncio.run` cancels that too. A subclass of `Task` would bypass
    # the loop's `create_task`, through which the simulator and tracing agents learn of tasks.
    task.cancel = cancel_later  # type: ignore[method-assign]
    task.add_done_callback(
        lambda _: delattr(task, "cancel")
    )  # This reference cycle would keep the node in memory.
    return task
