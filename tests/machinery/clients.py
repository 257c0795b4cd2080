"""Creates clients for tests, and inspects their connections."""

from collections.abc import AsyncGenerator, Sized
from contextlib import asynccontextmanager
from typing import Any

from support.waiting import HANG_S
from totora import Address, Client, NodeId, Settings
from totora.raft.client.client_link import ClientLink


def at_least(things: Sized, count: int) -> bool:
    return len(things) >= count


def link(client: Client[Any]) -> ClientLink:
    return client._find_backend()


def begin_with(client: Client[Any], address: Address) -> None:
    """Set the node that the client uses until it fails. Otherwise, it is chosen at random, and left for the leader."""
    link(client)._connection._nodes = {}
    link(client)._connection._address_index = link(client)._connection._addresses.index(address)


@asynccontextmanager
async def client_of(nodes: dict[NodeId, Address], first: NodeId | None = None) -> AsyncGenerator[Client[str]]:
    async with Client(nodes, entry_type=str, settings=Settings(request_timeout_s=HANG_S)) as client:
        if first is not None:
            begin_with(client, nodes[first])
        yield client
