"""A node or a client of a transactional program. It runs with the released and with the current package.

python -m tests.released.orders node HOLD ID FOLDER PORT...
python -m tests.released.orders client NAME PORT...     places and ships orders, and listens to their events

Both print "runs", and then answer each line of their input with a line of JSON. Any error ends them.
"""

import asyncio
import json
import os
import sys
import traceback
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from uuid import UUID

from support.settling import make_leader
from support.waiting import HANG_S
from totora import Client, Context, Events, Node, Settings, Table, Transactional, command, query, wake
from totora.objects import Queue


@dataclass
class Order:
    id: UUID
    placed_at: datetime
    tags: set[str]
    steps: list[str]


class Shop(Transactional):
    orders: Table[str, Order]
    counts: dict[str, int]
    changes = Events(str, history=100_000)

    @command
    def place(self, name: str, tags: set[str]) -> UUID:
        context = Context(self)
        order = self.orders[name] = Order(context.uuid(), context.now, tags, [])
        self.step.direct(name, "placed")
        context.after(0.05, self.confirm, name)
        context.cancel(context.after(0.01, self.step, name, "cancelled"))
        parcels.put.direct(name, delay_s=0.02 * (len(self.orders) % 2))
        wake(self, order.id)
        if not tags:
            raise LookupError(name)
        return order.id

    @command
    def confirm(self, name: str) -> None:
        self.step.direct(name, "confirmed")

    @command
    def step(self, name: str, step: str) -> None:
        self.orders[name].steps.append(step)
        self.counts[step] = self.counts.get(step, 0) + 1
        self.changes.emit(f"{name} {step}")

    @query
    def progress(self) -> dict[str, int]:
        return self.counts

    @query
    def view(self) -> dict[str, tuple[str, str, list[str], list[str]]]:
        return {
            name: (str(order.id), order.placed_at.isoformat(), sorted(order.tags), order.steps)
            for name, order in self.orders.items()
        }


shop, parcels = Shop(), Queue(str, "parcels", ttl_s=HANG_S, retry_delay_s=0.01, deliveries_max=5)


async def converse(answer):
    reply = "runs"
    while True:
        sys.stdout.write(f"{reply}\n")
        sys.stdout.flush()
        if not (line := await asyncio.to_thread(sys.stdin.readline)):
            return
        reply = json.dumps(await answer(*line.split()))


async def serve(hold, id, folder, nodes):
    async def answer(what):
        if what == "lead":
            await shop.progress()  # It waits for a leader.
            return await make_leader(node, id)
        if what == "snapshot":
            return (await node.snapshot()).index
        if what == "status":
            await shop.progress()
            status = node.status()
            return status.upgrade.rules_in_force, status.diverged
        return await shop.view(), await shop.progress(), repr(await parcels.count())

    settings = Settings(request_timeout_s=HANG_S, hold=hold)
    async with Node(
        id, nodes, objects=[shop, parcels], data_dir=folder / f"node-{id}", settings=settings
    ) as node:
        await converse(answer)


async def call(prefix, nodes):
    placed, shipped, events, paused, placing = {}, [], [], asyncio.Event(), asyncio.Lock()

    async def place(name):
        return str(await shop.place.using(key=name)(name, set(name)))

    async def keep_placing():
        while True:
            async with placing:
                if not paused.is_set():
                    name = f"{prefix}-{len(placed)}"
                    with suppress(LookupError):
                        await shop.place(f"refused-{name}", set())
                    placed[name] = await place(name)
            await asyncio.sleep(0.05)  # This limits the load.

    async def keep_shipping():
        async for task in parcels:
            with suppress(ConnectionError):
                async with task:
                    if task.deliveries == 1 and task.value.endswith("3"):
                        raise ConnectionError
                    await shop.step(task.value, "shipped")
                    shipped.append(task.value)

    async def listen():
        async for event in shop.changes.listen(after=0):
            events.append(event.value)  # noqa: PERF401 - the loop does not end

    async def answer(what, name=""):
        match what:
            case "pause":
                async with placing:
                    paused.set()
                return placed
            case "resume":
                return paused.clear()
            case "retry":
                return await place(name)
            case "events":
                return events
        return len(placed), len(shipped), len(events)

    async with (
        Client(nodes, objects=[shop, parcels], settings=Settings(request_timeout_s=HANG_S)),
        asyncio.TaskGroup() as group,
    ):
        tasks = [group.create_task(each()) for each in (keep_placing, keep_shipping, listen)]
        for task in tasks:
            task.add_done_callback(end_at_an_error)
        await converse(answer)
        for task in tasks:
            task.cancel()


def end_at_an_error(task):
    """The thread that waits for the input would keep the process alive."""
    if not task.cancelled():
        traceback.print_exception(task.exception())
        os._exit(1)


def addresses(ports):
    return {id: ("127.0.0.1", int(port)) for id, port in enumerate(ports, start=1)}


if __name__ == "__main__":
    if sys.argv[1] == "node":
        asyncio.run(
            serve(sys.argv[2] == "True", int(sys.argv[3]), Path(sys.argv[4]), addresses(sys.argv[5:]))
        )
    else:
        asyncio.run(call(sys.argv[2], addresses(sys.argv[3:])))
