"""`Node` and `Client` for asyncio, and the real ports."""

from typing import TYPE_CHECKING

from .api.discovery_names import Discovery, id_of_host
from .api.members import Members
from .client import Client
from .system.tls import tls_contexts, tls_server_context

if TYPE_CHECKING:
    from .node import Node

__all__ = ["Client", "Discovery", "Members", "Node", "id_of_host", "tls_contexts", "tls_server_context"]


def __getattr__(name: str) -> object:
    if name != "Node":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from .node import Node  # Clients do not load the server.

    return Node
