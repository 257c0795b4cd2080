"""A certificate authority for tests, and nodes that use its certificates."""

import asyncio
import logging
import ssl
from collections.abc import AsyncGenerator, Coroutine, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import trustme

from support.waiting import HANG_S, eventually
from tests.machinery.nodes import QUICK
from totora import Address, Node, NodeId, PeerStatus
from totora.raft.system.loops import new_event_loop
from totora.raft.system.tls import tls_contexts

__all__ = ["Authority", "Contexts", "connection_warnings", "peer", "refusal", "run_on", "with_tls"]


type Contexts = tuple[ssl.SSLContext, ssl.SSLContext]


class Authority:
    """Signs certificates for any names, and keeps the files in `folder`."""

    def __init__(self, folder: Path) -> None:
        self.ca = trustme.CA()
        self._folder = folder
        folder.mkdir()
        self.file = folder / "authority.pem"
        self.ca.cert_pem.write_to_path(self.file)

    def files(self, *names: str) -> tuple[Path, Path]:
        """Create a certificate for all of these names. Returns the paths of the certificate and its key."""
        certificate, key = (self._folder / f"{'+'.join(names)}.{kind}.pem" for kind in ("certificate", "key"))
        signed = self.ca.issue_cert(*names)
        signed.cert_chain_pems[0].write_to_path(certificate)
        signed.private_key_pem.write_to_path(key)
        return certificate, key

    def contexts(self, *names: str) -> Contexts:
        return tls_contexts(*self.files(*names), self.file)

    def of_node(self, id: NodeId) -> Contexts:
        return self.contexts(f"node-{id}")

    def without_certificate(self) -> ssl.SSLContext:
        """Return the context of a client that trusts this authority but has no certificate."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.load_verify_locations(self.file)
        return context


@asynccontextmanager
async def with_tls(
    nodes: dict[NodeId, Address], shown: Mapping[NodeId, Contexts | None]
) -> AsyncGenerator[dict[NodeId, Node[str]]]:
    """Run nodes without data directories, each with its own TLS contexts or without TLS."""
    async with AsyncExitStack() as stack:
        started = {}
        for id, contexts in shown.items():
            node = Node(id, nodes, entry_type=str, tls=contexts, settings=QUICK, data_dir=":memory:")
            started[id] = await stack.enter_async_context(node)
        yield started


def peer(node: Node[Any], id: NodeId) -> PeerStatus:
    return next(peer for peer in node.status().peers if peer.id == id)


async def refusal(node: Node[str], id: NodeId) -> str:
    """Wait until the node reports why it has no connection to that peer, and return the reason."""
    return await eventually(f"node {node.status().id} says why", lambda: peer(node, id).refused)


def connection_warnings(records: Iterable[logging.LogRecord]) -> list[tuple[str, str]]:
    """Return the problems with peers that nodes have logged, as pairs of a peer and a reason."""
    fields = [record.__dict__["fields"] for record in records if record.__dict__["event"] == "peer_trouble"]
    return [(event["peer"], event["why"]) for event in fields]


def run_on[T](uvloop: bool, scenario: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on an event loop of asyncio or of uvloop. They have different implementations of TLS."""

    async def bounded() -> T:
        async with asyncio.timeout(2 * HANG_S):
            return await scenario

    with asyncio.Runner(loop_factory=lambda: new_event_loop(use_uvloop=uvloop)) as runner:
        return runner.run(bounded())
