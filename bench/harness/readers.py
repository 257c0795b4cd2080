"""The requests of the loads that read the log: passes over all its entries, and watches."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager

from totora.facade.log_api import LogApi

__all__ = ["count_in_task", "count_in_thread", "watching"]


async def count_in_task(api: LogApi[bytes]) -> int:
    """Read the whole log with `async for`, and return the number of its entries."""
    count = 0
    async for _ in api.entries():
        count += 1
    return count


async def count_in_thread(api: LogApi[bytes]) -> int:
    """Read the whole log with `for` in another thread, and return the number of its entries."""
    return await asyncio.to_thread(lambda: sum(1 for _ in api.entries()))


@asynccontextmanager
async def watching(
    api: LogApi[bytes], watches: int, value: bytes
) -> AsyncGenerator[Callable[[], Awaitable[None]]]:
    """Run a task for each watch. Yields a request that proposes the value, and ends when all watches have it.

    Only one such request may run at a time, and nothing else may write to the log.
    """
    first_index = await api.read_index() + 1
    has_arrived, waiting = asyncio.Event(), 0

    async def watch() -> None:
        nonlocal waiting
        async for _ in api.watch(first_index):
            waiting -= 1
            if not waiting:
                has_arrived.set()

    async def request() -> None:
        nonlocal waiting
        waiting = watches
        has_arrived.clear()
        await api.propose(value)
        await has_arrived.wait()

    # If a watch fails, the group ends the load, which would otherwise wait for ever.
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(watch()) for _ in range(watches)]
        await request()  # The start of the watches is not measured.
        yield request
        for task in tasks:
            task.cancel()
