"""Methods of replicated objects are called with their own arguments and return their own types, whoever carries the call."""

from __future__ import annotations

import asyncio
from typing import assert_type

from totora import Client, Leased, Node, NodeStatus, RaftError, Replicated, Stale, command, query
from totora.objects import Barriers, Counter, Dict, Held, Holder, Jobs, Locks, Queue, Set, Versioned

NODES = {1: ("127.0.0.1", 7001)}


class Inventory(Replicated):
    stock: dict[str, int]

    @command
    def take(self, sku: str, count: int = 1, *, forced: bool = False) -> int:
        self.stock[sku] = self.stock.get(sku, 0) - count
        return self.stock[sku]

    @command
    def clear(self) -> None:
        self.stock.clear()
        assert_type(self.take.direct("pear"), int)

    @query
    def all(self) -> dict[str, int]:
        return self.stock


async def calls() -> None:
    inventory = Inventory("fruit")
    async with Node(1, NODES, objects=[inventory], data_dir="data/1"):
        assert_type(await inventory.take("pear"), int)
        assert_type(await inventory.take("pear", 2, forced=True), int)
        assert_type(await inventory.take.using(timeout_s=1.0)("pear", count=2), int)
        assert_type(await inventory.all(), dict[str, int])
        assert_type(await inventory.all.using(read=Stale(1.0))(), dict[str, int])
        assert_type(await inventory.all.using(read=Leased())(), dict[str, int])
        await inventory.clear()


def threads() -> int:
    inventory = Inventory()
    with Client(NODES, objects=[inventory]):
        assert_type(inventory.all.wait(), dict[str, int])
        return inventory.take.wait("pear", 2)


async def builtin_objects() -> None:
    prices, colours, visits = Dict(float), Set(str), Counter()
    async with Client(NODES, objects=[prices, colours, visits]):
        assert_type(await prices.get("pear"), float | None)
        assert_type(await prices.versioned("pear"), Versioned[float] | None)
        assert_type(await prices.put("pear", 0.5, ttl_s=3), int)
        async for change in prices.watch():
            assert_type(change.value, float | None)
        assert_type(await colours.all(), list[str])
        assert_type(await visits.add(), int)


def builtin_objects_in_threads() -> None:
    prices, colours, locks, mails, barriers = Dict(float), Set(str), Locks(), Queue(bytes), Barriers()
    with Client(NODES, objects=[prices, colours, locks, mails, barriers]) as client:
        assert_type(prices.get.wait("pear"), float | None)
        assert_type(prices.put.wait("pear", 0.5, ttl_s=3), int)
        assert_type(client.wait(prices.put, "pear", 0.5), int)
        assert_type(client.wait(prices.get, "pear"), float | None)
        assert_type(client.wait(client.statuses), dict[int, NodeStatus | RaftError])
        for key, price in prices.items("p"):
            assert_type((key, price), tuple[str, float])
        assert_type(next(prices.watch()).value, float | None)
        assert_type(colours.all.wait(), list[str])
        with locks.lock("report") as held:
            assert_type(held, Held)
            held.check()
        assert_type(locks.lock("report").acquire.wait(timeout_s=1), Held)
        assert_type(next(locks.election("head").observe()), Holder | None)
        for task in mails:
            with task:
                assert_type(task.value, bytes)
        for letter in mails.dead_letters:
            assert_type(mails.dead_letters.requeue.wait(letter.id), bool)
        assert_type(mails.count.wait(), Jobs)
        barriers.wait.wait("all", 3, timeout_s=1)


async def builtin_objects_in_tasks() -> None:
    prices, locks = Dict(float), Locks()
    async with Client(NODES, objects=[prices, locks]), asyncio.TaskGroup() as tasks:
        assert_type(await tasks.create_task(prices.get("pear")), float | None)
        assert_type(await tasks.create_task(prices.put.run("pear", 1.5)), int)
        async with locks.lock("report") as held:
            assert_type(held, Held)


class Changed(Inventory, renamed={"items": "stock_2"}, removed={"weight": 2}):
    """It says what became of attributes that it had before."""

    items: dict[str, int]
