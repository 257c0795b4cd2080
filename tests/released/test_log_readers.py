"""A released client that reads a log with commands of the current release."""

import asyncio
import inspect

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.released.release import LIVE, python
from tests.released.stock import Objects
from totora import Node, Settings

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("release", LIVE)]

READER = """
import asyncio, sys
from stock import Objects
from totora import Client, Settings

async def main():
    objects, settings = Objects(), Settings(request_timeout_s=100)
    async with Client({1: ("127.0.0.1", int(sys.argv[1]))}, objects=objects.all, settings=settings) as client:
        await objects.stock.add("last", 1)
        index, sku = 1, None
        while sku != "last":
            entry = await anext(client.watch(from_index=index))
            print(sku := getattr(entry.value, "sku", "known"))
            index = entry.index + 1

asyncio.run(main())
"""


def test_reader_knows_each_entry(package, tmp_path):
    """No entry is hidden from it, and the repetition of a call with a key does not look like a second call."""
    (tmp_path / "stock.py").write_text(inspect.getsource(inspect.getmodule(Objects)))

    async def main():
        objects, nodes = Objects(), free_addresses(1)
        settings = Settings(request_timeout_s=HANG_S)
        async with Node(1, nodes, objects=objects.all, data_dir=tmp_path / "data", settings=settings):
            await objects.stock.add("first", 1)
            for _ in range(2):
                await objects.stock.add.using(key="k")("keyed", 1)
            await objects.mails.put("delayed", delay_s=0.001)
            await eventually("the timer has run", lambda: objects.mails.machine.ready)
            words = "-c", READER, str(nodes[1][1])
            return await asyncio.to_thread(python, *words, cwd=tmp_path, source=package)

    assert run(main()).split() == ["first", *["known"] * 4, "last"]
