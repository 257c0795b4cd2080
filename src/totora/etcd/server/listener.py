"""`serve`: opens the port where clients of etcd's API reach a node."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from ...aio.node import Node
from ...errors import ConfigurationError, NodeStopped, RaftError
from ...http.exchange import Exchange
from ...http.server import HttpServer
from ...types import Address, format_address
from ..store import Store
from .gateway import handle_json
from .grpc import CONTENT_TYPE, handle_grpc
from .services import Services

__all__ = ["serve"]

RETRY_S: Final = 1.0
"""The pause before the address is announced again if the cluster does not answer."""

CLOSE_S: Final = 1.0
"""Responses get this time when the server closes."""

_EVERYWHERE: Final = frozenset(("0.0.0.0", "::"))


@asynccontextmanager
async def serve(
    store: Store,
    address: Address,
    tls: ssl.SSLContext | None,
    advertise: str | None,
    name: str | None,
    quota_bytes: int,
    token_ttl_s: float | None,
) -> AsyncGenerator[Address]:
    """Serve etcd's API until the end of the block. See `Etcd.listen` for the arguments.

    Raises ConfigurationError if the store belongs to a client, and OSError if the port cannot be opened.
    """
    node = store.caller
    if not isinstance(node, Node):
        raise ConfigurationError("a client cannot serve etcd's API: call listen() in a process with a node")
    services = Services(node, store, node.clock, quota_bytes, token_ttl_s)
    server = HttpServer(partial(_handle, services))
    try:
        host, port = await server.listen(*address, tls=tls)
        if host in _EVERYWHERE:
            host = node.address[0]  # Clients cannot connect to an address that means all interfaces.
        url = advertise or f"{'http' if tls is None else 'https'}://{format_address((host, port))}"
        id = node.status().id
        announcing = asyncio.create_task(_announce(store, id, name or f"node-{id}", url))
        try:
            yield server.address
        finally:
            announcing.cancel()
            await asyncio.wait([announcing])
    finally:
        services.close()
        await server.close(CLOSE_S)


async def _announce(store: Store, id: int, name: str, url: str) -> None:
    """Tell the cluster where clients reach this member. They ask any member for the addresses of all."""
    while True:
        try:
            await store.announce(id, name, [url])
        except NodeStopped:
            return
        except RaftError:
            await asyncio.sleep(RETRY_S)
        else:
            return


def _handle(services: Services, exchange: Exchange) -> None:
    if exchange.request.headers.get("content-type", "").startswith(CONTENT_TYPE):
        handle_grpc(services, exchange)
    else:
        handle_json(services, exchange)
