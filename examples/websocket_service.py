"""Replicated page views with FastAPI. Members and clients use WebSockets on the HTTP port, and must know a token.

export TOTORA_NODES=1=127.0.0.1:8001,2=127.0.0.1:8002,3=127.0.0.1:8003 RAFT_TOKEN=$(openssl rand -hex 32)
TOTORA_ID=1 uvicorn examples.websocket_service:app --port 8001 &    # the same for 2 and 3
curl -X POST localhost:8001/views/home
curl localhost:8002/views/home
python -m examples.websocket_service home                           # a client that is no member

On several hosts, give uvicorn a certificate for its host (--ssl-certfile, --ssl-keyfile), and set RAFT_CA to the file of
its authority. It needs the packages fastapi, uvicorn and websockets.
"""

import asyncio
import hmac
import json
import os
import signal
import ssl
import sys
from collections.abc import AsyncGenerator, Iterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request, WebSocket
from fastapi.responses import JSONResponse
from websockets.asyncio.client import connect

from totora import Address, Client, Node, RaftError
from totora.ports import Connection


class Views:
    """Counts the views of each page.

    Its command is plain text, as in the logs that this example has already written. A second command must therefore
    begin with "/", which no name of a page contains. In a new machine, use structs with tags instead, as bank.py does.
    """

    def __init__(self) -> None:
        self.counts: dict[str, int] = {}

    def apply(self, page: str) -> int:
        self.counts[page] = self.counts.get(page, 0) + 1
        return self.counts[page]

    def query(self, page: str) -> int:
        return self.counts.get(page, 0)

    def snapshot(self) -> Iterator[bytes]:
        return iter([json.dumps(self.counts).encode()])

    def restore(self, parts: Iterator[bytes]) -> None:
        # A later release can save new fields in further parts, and still be taken back.
        counts, *_ = parts
        self.counts = json.loads(counts)


def authorization() -> str:
    """The header that proves to a member who has opened a connection."""
    token = os.environ.get("RAFT_TOKEN", "")
    if len(token) < 32:
        raise ValueError("set RAFT_TOKEN to a random secret of at least 32 characters")
    return f"Bearer {token}"


async def dial(address: Address) -> Connection:
    """The certificate proves who answers, so that nobody else gets the token."""
    host, port = address
    authority = os.environ.get("RAFT_CA")
    if not authority and host != "127.0.0.1":
        raise ValueError(f"set RAFT_CA, because the token would travel unencrypted to {host}")
    return await connect(
        f"{'wss' if authority else 'ws'}://{host}:{port}/raft",
        ssl=ssl.create_default_context(cafile=authority) if authority else None,
        additional_headers={"Authorization": authorization()},
        compression=None,
        proxy=None,
        close_timeout=1,
    )


class Accepted:
    """A WebSocket of FastAPI as a `Connection`."""

    def __init__(self, socket: WebSocket) -> None:
        self.send, self.recv, self.close = socket.send_bytes, socket.receive_bytes, socket.close


async def end_after_failure(node: Node[str, int, str, int]) -> None:
    """End the server with its node, so that the service manager starts both again."""
    if await node.stopped() is not None:
        signal.raise_signal(signal.SIGTERM)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    app.state.authorization = authorization().encode()
    id, nodes = int(os.environ["TOTORA_ID"]), os.environ["TOTORA_NODES"]
    directory = f"{os.environ.get('RAFT_DATA', 'data/views')}/{id}"
    async with Node(id, nodes, machine=Views(), data_dir=directory, dial=dial, authenticated=True) as node:
        app.state.node = node
        watching = asyncio.create_task(end_after_failure(node))
        yield
        watching.cancel()


app = FastAPI(lifespan=lifespan)


def own_node() -> Node[str, int, str, int]:
    node: Node[str, int, str, int] = app.state.node
    return node


@app.websocket("/raft")
async def raft(socket: WebSocket) -> None:
    # Whoever reaches `serve` can read and change all data.
    if not hmac.compare_digest(socket.headers.get("Authorization", "").encode(), app.state.authorization):
        await socket.close()  # The other side gets the status 403.
        return
    await socket.accept()
    peer = "?" if socket.client is None else f"{socket.client.host}:{socket.client.port}"
    await own_node().serve(Accepted(socket), peer)


@app.post("/views/{page}")
async def view(page: str) -> int:
    return await own_node().apply(page)


@app.get("/views/{page}")
async def views(page: str) -> int:
    return await own_node().query(page)


@app.exception_handler(RaftError)
async def unavailable(request: Request, error: RaftError) -> JSONResponse:
    """After `OutcomeUnknown`, the view may have been counted."""
    return JSONResponse({"error": type(error).__name__}, 503)


async def main(page: str) -> None:
    async with Client(os.environ["TOTORA_NODES"], machine=Views, dial=dial, authenticated=True) as client:
        print(await client.query(page))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
