"""Waits for conditions, with deadlines that are exceeded only if a program hangs."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

__all__ = ["HANG_S", "eventually", "eventually_in_thread", "run"]

HANG_S: Final = 60.0
LOOK_S: Final = 0.01


def run[T](scenario: Awaitable[T], hang_s: float = 4 * HANG_S) -> T:
    """Call `asyncio.run` with a timeout."""

    async def bounded() -> T:
        async with asyncio.timeout(hang_s):
            return await scenario

    return asyncio.run(bounded())


async def eventually[T](what: str, condition: Callable[[], T | None], timeout_s: float = HANG_S) -> T:
    """Return the first true result of `condition`."""
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        assert time.monotonic() < deadline, f"never: {what}"
        await asyncio.sleep(LOOK_S)
    return result


def eventually_in_thread[T](
    what: str, condition: Callable[[], T | None], timeout_s: float = HANG_S, every_s: float = LOOK_S
) -> T:
    """Do the same as `eventually`, without an event loop."""
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        assert time.monotonic() < deadline, f"never: {what}"
        time.sleep(every_s)
    return result
