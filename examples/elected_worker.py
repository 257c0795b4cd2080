"""Background work that one elected process does at a time. Start several processes, and kill any of them.

    python -m examples.elected_worker 1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003

It needs a cluster of `totora serve`. Each step records the worker's fencing token, and is written only if no other worker has
written one in the meantime.
"""

import asyncio
import os
import sys

from totora import Client, LeaseLost
from totora.objects import Batteries

STEP_S = 0.1


async def work(batteries: Batteries, token: int) -> None:
    """Continue to count where the last worker stopped."""
    while True:
        step = await batteries.kv.versioned("step")
        number = 1 if step is None else int(step.value.split()[0]) + 1
        written = await batteries.kv.put_if("step", f"{number} {token}", 0 if step is None else step.revision)
        if written is None:
            raise LeaseLost("somebody else has counted")
        print(f"step {number}, done by process {os.getpid()}", flush=True)
        await asyncio.sleep(STEP_S)


async def main(nodes: str) -> None:
    batteries = Batteries()
    async with Client(nodes, objects=[batteries]):
        election = batteries.locks.election("worker", note=f"process {os.getpid()}", ttl_s=2)
        while True:
            try:
                async with election as office:  # Wait until this process is elected.
                    await work(batteries, office.token)
            except LeaseLost as lost:
                print(f"not in office any more: {lost}", flush=True)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
