"""The asyncio face and the real forms of the ports."""

from .api.discovery_names import Discovery, id_of_host
from .api.members import Members
from .client import Client
from .node import Node
from .system.tls import tls_contexts, tls_server_context

__all__ = ["Client", "Discovery", "Members", "Node", "id_of_host", "tls_contexts", "tls_server_context"]
