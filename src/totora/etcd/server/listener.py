"""`serve`: opens the port where clients of etcd's API reach a node."""

import asyncio
import ssl
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from typing import Any, Final
from urllib.parse import urlsplit

from ...errors import ConfigurationError, RaftError
from ...facade.node import Node
from ...http.exchange import Exchange
from ...http.server import HttpServer
from ...raft.system.tls import share_authority
from ...types import Address, format_address
from ..store import Store
from ..wire.status import EtcdError
from .compaction import Retention, compact_forever
from .gateway import handle_json, not_found
from .grpc import CONTENT_TYPE, handle_grpc
from .methods import BY_JSON_PATH
from .services import Services

RETRY_S: Final = 1.0
"""The pause before the address is announced again if the cluster does not answer."""

CLOSE_S: Final = 1.0
"""How long unfinished responses may take when the server closes."""

_EVERYWHERE: Final = frozenset(("0.0.0.0", "::"))


@dataclass(frozen=True, slots=True)
class Port:
    """An address, and what is served there.

    grpc, json: the API in these forms.
    probes: metrics, health checks and the version.
    names_users: whether the common name in the certificate of a client names its user.
    """

    address: Address
    tls: ssl.SSLContext | None
    _: KW_ONLY
    grpc: bool = True
    json: bool = True
    probes: bool = True
    names_users: bool = True


@asynccontextmanager
async def serve(
    store: Store,
    ports: Sequence[Port],
    *,
    advertise: str | None,
    name: str | None,
    quota_bytes: int,
    token_ttl_s: float | None,
    bcrypt_cost: int | None,
    extends_tokens: bool = False,
    listed_peers: Sequence[Sequence[Address]] = (),
    retention: Retention | None = None,
    on_ready: Callable[[], None] = lambda: None,
) -> AsyncGenerator[Address]:
    """Serve etcd's API until the end of the block. See `Etcd.listen` for the other arguments.

    ports: the first one is advertised by default, and its address is returned.
    extends_tokens: each use of a token begins its lifetime again on this member.
    listed_peers: the addresses of members that have several, for the list of members.
    retention: compact the history regularly.
    on_ready: called once, when this member has caught up and has announced its address.

    Raises ConfigurationError if the store belongs to a client, and OSError if a port cannot be opened.
    """
    node = store.caller
    if not isinstance(node, Node):
        raise ConfigurationError("a client cannot serve etcd's API: call listen() in a process with a node")
    urls = [_checked_url(url.strip()) for url in advertise.split(",")] if advertise else []
    services = Services(
        node,
        store,
        node.clock,
        quota_bytes,
        token_ttl_s,
        bcrypt_cost,
        extends_tokens=extends_tokens,
        listed_peers=listed_peers,
    )
    # The entries stay after the block, because the certificates of this port's clients stay valid too.
    store.shares_authority.extend(
        partial(_share_authority, node.tls, each.tls) for each in ports if each.grpc or each.json
    )
    count = partial(node._count_refusal, "http_connection")
    servers: list[HttpServer] = []
    tasks: list[asyncio.Task[None]] = []
    try:
        for port in ports:
            handler = partial(_handle, services, port)
            if port.grpc or port.json:
                servers.append(
                    HttpServer(handler, services.buffers, checks_buffers=not servers, on_refused=count)
                )
            else:
                # A port with only metrics and health checks needs no login, so it does not share the API's buffers.
                servers.append(HttpServer(handler, on_refused=count))
            await servers[-1].listen(*port.address, tls=port.tls)
        (bound_host, number), tls = servers[0].address, ports[0].tls
        # Advertise the host as it was given, because certificates name it and not its IP address. A wildcard address
        # such as 0.0.0.0 is not advertised, because clients cannot connect to it.
        host = None if bound_host in _EVERYWHERE else ports[0].address[0]

        def own_urls() -> list[str]:
            return urls or [
                f"{'http' if tls is None else 'https'}://{format_address((host or _host_of(node), number))}"
            ]

        tasks.append(asyncio.create_task(_announce(services, store, name, own_urls, on_ready)))
        if retention is not None:
            tasks.append(asyncio.create_task(compact_forever(node, store, services.readiness, retention)))
        yield servers[0].address
    finally:
        for task in tasks:
            task.cancel()
        services.close()
        await asyncio.gather(*(server.close(CLOSE_S) for server in servers))
        await services.elections.close(CLOSE_S)


def _share_authority(of_node: Sequence[ssl.SSLContext] | None, tls: ssl.SSLContext | None) -> bool:
    """Return whether the node's own port accepts certificates that this context accepts."""
    return tls is not None and of_node is not None and share_authority(tls, of_node[0])


def _checked_url(url: str) -> str:
    """Return a URL to advertise, or raise ConfigurationError if clients could not connect to it.

    The scheme is optional, because some clients need none.
    """
    with suppress(ValueError):
        parts = urlsplit(url if "://" in url else f"//{url}")
        if parts.hostname and parts.port != 0:
            return url
    raise ConfigurationError(f"cannot advertise {url!r}: give a URL such as https://db1.example.com:2379")


def _host_of(node: Node[Any, Any, Any, Any]) -> str:
    """Return the host at which the other members reach this one."""
    id = node.status().id
    return next((each.host for each in node.membership().members if each.id == id), node.address[0])


async def _announce(
    services: Services,
    store: Store,
    name: str | None,
    urls: Callable[[], list[str]],
    done: Callable[[], None],
) -> None:
    """Tell the cluster where clients reach this member. They ask any member for the addresses of all."""
    while True:
        try:
            await services.readiness.catch_up()
            id = services.node.status().id
            await store.announce(id, name or f"node-{id}", urls())
        except RaftError, EtcdError:
            await asyncio.sleep(RETRY_S)
        else:
            done()
            return


def _handle(services: Services, port: Port, exchange: Exchange) -> None:
    request = exchange.request
    if request.peer and not port.names_users:
        exchange.request = replace(request, peer="")
    if port.grpc and request.headers.get("content-type", "").startswith(CONTENT_TYPE):
        handle_grpc(services, exchange)
    elif port.json if request.path in BY_JSON_PATH else port.probes:
        handle_json(services, exchange)
    else:
        not_found(exchange)
