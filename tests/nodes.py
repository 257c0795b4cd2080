"""Runs nodes on the event loop of a test."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

from totora import Address, Node, NodeId, Settings

QUICK: Final = Settings(
    heartbeat_s=0.05,
    election_min_s=0.3,
    election_max_s=0.6,
    segment_bytes=1 << 20,
    batch_max_bytes=256 << 10,
    entry_max_bytes=256 << 10,
)
"""Short timeouts and small files, for tests that do not depend on these values."""


@asynccontextmanager
async def running(
    nodes: dict[NodeId, Address], folder: Path, ids: Iterable[NodeId] = (), settings: Settings = QUICK
) -> AsyncGenerator[dict[NodeId, Node[str]]]:
    """Run all nodes, or only `ids`, on this event loop, with data directories in `folder`. The nodes stop at the end."""
    started: dict[NodeId, Node[str]] = {}
    async with AsyncExitStack() as stack:
        for id in ids or nodes:
            node = Node(id, nodes, entry_type=str, data_dir=folder / f"node-{id}", settings=settings)
            started[id] = await stack.enter_async_context(node)
        yield started
