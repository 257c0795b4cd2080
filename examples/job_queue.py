"""A job queue that survives the failure of workers. Start several workers, kill any of them, and add jobs.

    python -m examples.job_queue 1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003 work
    python -m examples.job_queue 1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003 put 'a mail to ann' 'a mail to bob'

It needs a cluster of `totora serve`.
"""

import asyncio
import os
import sys
from collections.abc import Sequence
from contextlib import suppress

from totora import Client, LeaseLost
from totora.objects import Batteries

JOB_S = 0.2


async def work(batteries: Batteries) -> None:
    """Do jobs until this is cancelled.

    If a worker fails, its job is delivered again, with `deliveries` above 1. So it must be safe to do a job twice.
    """
    async for task in batteries.jobs:
        await asyncio.sleep(JOB_S)
        print(f"{task.value}: done by process {os.getpid()}, delivery {task.deliveries}", flush=True)
        with suppress(LeaseLost):  # The job took too long, and another worker has it.
            await task.done()


async def main(nodes: str, what: str, jobs: Sequence[str]) -> None:
    batteries = Batteries()
    async with Client(nodes, objects=[batteries]):
        if what == "work":
            await work(batteries)
        for job in jobs:
            print(f"job {await batteries.jobs.put(job)}: {job}")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], sys.argv[3:]))
