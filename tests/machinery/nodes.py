"""Runs nodes on the event loop of a test."""

from collections.abc import AsyncGenerator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

from support.waiting import HANG_S
from totora import Address, Node, NodeId, Settings

QUICK: Final = Settings(
    heartbeat_s=0.05,
    election_min_s=1.5,
    election_max_s=2.0,
    request_timeout_s=HANG_S / 2,
    segment_bytes=1 << 20,
    batch_max_bytes=256 << 10,
    entry_max_bytes=256 << 10,
)
"""Frequent heartbeats and small files. The timeouts are long, so that a pause of the host does not reach them."""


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
