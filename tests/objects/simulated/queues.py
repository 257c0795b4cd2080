"""What several tests of queues and timers look at."""

from typing import Any

from totora.objects import Queue


async def listed(jobs: Queue[Any]) -> list[tuple[int, int, str]]:
    return [(letter.id, letter.deliveries, letter.reason) async for letter in jobs.dead_letters]
