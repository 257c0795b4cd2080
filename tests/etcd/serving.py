"""Runs clusters that serve etcd's API, and sends them requests over gRPC and JSON."""

import asyncio
import json
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import HANG_S
from tests.http.clients import Client1, Client2, connected
from totora import Address, Node, NodeId, Settings
from totora.etcd import Etcd
from totora.etcd.wire.message import Message
from totora.etcd.wire.protobuf import decode, encode

__all__ = ["Member", "Stream", "ask", "call", "serving", "subscribed"]


class Member(NamedTuple):
    """A member in this process. address: where it serves etcd's API."""

    node: Node[Any]
    kv: Etcd
    address: Address


@asynccontextmanager
async def serving(
    count: int = 1,
    *,
    nodes: dict[NodeId, Address] | None = None,
    data_dir: Path | None = None,
    tls: Any = None,
    timeout_s: float = HANG_S,
    long_timeouts: bool = False,
    **options: Any,
) -> AsyncGenerator[list[Member]]:
    """A cluster in this process.

    data_dir: None: the members keep their logs in memory. tls: for clients of etcd's API.
    long_timeouts: a pause of the process causes no election.
    """
    timeouts = (TIMEOUTS if long_timeouts else {}) | {"request_timeout_s": timeout_s}
    nodes = nodes or free_addresses(count)
    async with AsyncExitStack() as stack:
        members: list[Member] = []
        for id in nodes:
            node: Node[Any] = Node(
                id,
                nodes,
                objects=[kv := Etcd(**options)],
                data_dir=data_dir / str(id) if data_dir else ":memory:",
                settings=Settings(**timeouts),
            )
            await stack.enter_async_context(node)
            address = await stack.enter_async_context(kv.listen("127.0.0.1:0", tls=tls))
            members.append(Member(node, kv, address))
        yield members


async def ask(address: Address, path: str, body: object = None, method: str = "POST") -> tuple[int, Any]:
    """Send a request to the JSON gateway. Returns the status and the answer without its header."""
    async with connected(address) as streams:
        data = b"" if body is None else body if isinstance(body, bytes) else json.dumps(body).encode()
        response = await Client1(*streams).request(method, path, body=data)
        answer = json.loads(response.data)
        answer.pop("header", None)
        return response.status, answer


GRPC = ("content-type", "application/grpc")


def _path(method: str) -> str:
    """The package can be left out if it is etcdserverpb."""
    return f"/{method}" if "." in method else f"/etcdserverpb.{method}"


async def call[M: Message](
    address: Address, method: str, request: Message | bytes, kind: type[M]
) -> M | tuple[int, str]:
    """Make a gRPC call, for example of `KV/Put`. Returns the response, or the code and the text of the error."""
    async with connected(address) as streams:
        data = request if isinstance(request, bytes) else encode(request)
        body = b"\0" + len(data).to_bytes(4, "big") + data
        response = await Client2(*streams).request("POST", _path(method), GRPC, body=body)
        status = response.headers | response.trailers
        if status["grpc-status"] != "0":
            return int(status["grpc-status"]), status["grpc-message"]
        return decode(kind, response.data[5:])


class Stream:
    """A gRPC call with many requests and responses."""

    def __init__(self, client: Client2, path: str) -> None:
        self._client = client
        self._id = client.begin("POST", path, GRPC)
        self._read_bytes = 0

    def send(self, request: Message) -> None:
        data = encode(request)
        self._client.h2.send_data(self._id, b"\0" + len(data).to_bytes(4, "big") + data)
        self._client.flush()

    def send_last(self, request: Message) -> None:
        self.send(request)
        self._client.h2.end_stream(self._id)
        self._client.flush()

    def announce(self, size_bytes: int) -> None:
        """Send only the beginning of a message of this size."""
        self._client.h2.send_data(self._id, b"\0" + size_bytes.to_bytes(4, "big"))
        self._client.flush()

    async def refused(self) -> dict[str, str]:
        """Wait for a response that contains only an error, and return its headers."""
        async with asyncio.timeout(HANG_S):
            return (await self._client.response(self._id)).headers

    async def next[M: Message](self, kind: type[M]) -> M:
        """Wait for the next response."""
        async with asyncio.timeout(HANG_S):
            while True:
                data = self._client.responses[self._id].data[self._read_bytes :]
                if len(data) >= 5 and len(data) >= (end := 5 + int.from_bytes(data[1:5], "big")):
                    self._read_bytes += end
                    return decode(kind, data[5:end])
                await self._client.receive()

    async def end(self) -> dict[str, str]:
        """End the request, and return the trailers of the response."""
        self._client.h2.end_stream(self._id)
        async with asyncio.timeout(HANG_S):
            return (await self._client.response(self._id)).trailers


@asynccontextmanager
async def subscribed(address: Address, method: str) -> AsyncGenerator[Stream]:
    """A gRPC call with many requests, for example of `Watch/Watch`."""
    async with connected(address) as streams:
        yield Stream(Client2(*streams), _path(method))
