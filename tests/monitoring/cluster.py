"""Runs nodes with monitors for tests."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from support.ports import free_addresses
from tests.machinery.nodes import QUICK
from totora import Node, Settings
from totora.objects import Counter


@asynccontextmanager
async def cluster(
    count: int, data_dir: Path | None = None, settings: Settings = QUICK
) -> AsyncGenerator[list[tuple[Node[Any], Counter]]]:
    nodes = free_addresses(count)
    members = []
    for id in nodes:
        objects = [counter := Counter()]
        directory = data_dir / str(id) if data_dir else ":memory:"
        members.append((Node(id, nodes, objects=objects, data_dir=directory, settings=settings), counter))
    async with asyncio.TaskGroup() as tasks:
        for node, _ in members:
            tasks.create_task(node.start())
    try:
        yield members
    finally:
        await asyncio.gather(*(node.stop() for node, _ in members))
