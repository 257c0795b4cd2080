"""`serve`: opens the port where clients of etcd's API reach a node."""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Final
from urllib.parse import urlsplit

from ...aio.node import Node
from ...aio.system.log_messages import log_event
from ...aio.system.tls import share_authority
from ...errors import ConfigurationError, RaftError
from ...http.exchange import Exchange
from ...http.server import HttpServer
from ...types import Address, format_address
from ..store import Store
from ..wire.status import EtcdError
from .gateway import handle_json
from .grpc import CONTENT_TYPE, handle_grpc
from .services import Services

__all__ = ["serve"]

RETRY_S: Final = 1.0
"""The pause before the address is announced again if the cluster does not answer."""

CHECK_USERS_S: Final = 0.5
"""The pause between two checks whether users are enabled."""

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
    bcrypt_cost: int | None,
) -> AsyncGenerator[Address]:
    """Serve etcd's API until the end of the block. See `Etcd.listen` for the arguments.

    Raises ConfigurationError if the store belongs to a client, and OSError if the port cannot be opened.
    """
    node = store.caller
    if not isinstance(node, Node):
        raise ConfigurationError("a client cannot serve etcd's API: call listen() in a process with a node")
    urls = [_checked_url(url.strip()) for url in advertise.split(",")] if advertise else []
    services = Services(node, store, node.clock, quota_bytes, token_ttl_s, bcrypt_cost)
    server = HttpServer(partial(_handle, services), services.buffers)
    tasks: list[asyncio.Task[None]] = []
    try:
        bound_host, port = await server.listen(*address, tls=tls)
        # Certificates are for the given name, not for its IP address. Clients cannot connect to all interfaces.
        host = None if bound_host in _EVERYWHERE else address[0]

        def own_urls() -> list[str]:
            return urls or [
                f"{'http' if tls is None else 'https'}://{format_address((host or _host_of(node), port))}"
            ]

        tasks.append(asyncio.create_task(_announce(services, store, name, own_urls)))
        if tls is not None and node.tls is not None and share_authority(tls, node.tls[0]):
            tasks.append(asyncio.create_task(_warn_about_users(store, node.status().id)))
        yield server.address
    finally:
        for task in tasks:
            task.cancel()
        services.close()
        await server.close(CLOSE_S)
        await services.elections.close(CLOSE_S)


def _checked_url(url: str) -> str:
    """Raises ConfigurationError unless clients can connect to this URL. Some of them need no scheme."""
    with suppress(ValueError):
        parts = urlsplit(url if "://" in url else f"//{url}")
        if parts.hostname and parts.port != 0:
            return url
    raise ConfigurationError(f"cannot advertise {url!r}: give a URL such as https://db1.example.com:2379")


def _host_of(node: Node[Any, Any, Any, Any]) -> str:
    """The host at which the other members reach this one."""
    id = node.status().id
    return next((each.host for each in node.membership().members if each.id == id), node.address[0])


async def _announce(
    services: Services, store: Store, name: str | None, urls: Callable[[], list[str]]
) -> None:
    """Tell the cluster where clients reach this member. They ask any member for the addresses of all."""
    while True:
        try:
            await services.readiness.catch_up()
            id = services.node.status().id
            await store.announce(id, name or f"node-{id}", urls())
        except (RaftError, EtcdError):
            await asyncio.sleep(RETRY_S)
        else:
            return


async def _warn_about_users(store: Store, id: int) -> None:
    """Warn whenever users become enabled, because their certificates are also valid for the node's own port."""
    were_enabled = False
    while True:
        are_enabled = store.access.rights.is_enabled
        if are_enabled and not were_enabled:
            log_event(logging.WARNING, "shared_authority", {"node": id})
        were_enabled = are_enabled
        await asyncio.sleep(CHECK_USERS_S)


def _handle(services: Services, exchange: Exchange) -> None:
    if exchange.request.headers.get("content-type", "").startswith(CONTENT_TYPE):
        handle_grpc(services, exchange)
    else:
        handle_json(services, exchange)
