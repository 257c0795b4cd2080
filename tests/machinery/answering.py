"""Servers that answer at an address in place of a node."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager

from totora import Address
from totora.raft.system.readers import add_reader, remove_reader
from totora.raft.system.sockets import for_event_loop

__all__ = ["Answer", "answering", "responds_with"]

Answer = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def responds_with(data: bytes, *, then: str = "waits") -> Answer:
    """Return a server that answers any data with the same bytes, and then waits or closes the connection."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        writer.write(data)
        if then == "waits":
            while await reader.read(1 << 16):
                pass

    return answer


@asynccontextmanager
async def answering(address: Address, answer: Answer) -> AsyncGenerator[None]:
    """Run a server at this address. Its connections are closed at the end.

    This does not use an asyncio server, which does not close connections that it accepts while it is being closed.
    """
    loop = asyncio.get_running_loop()
    open_now: set[asyncio.Task[None]] = set()

    async def taken(connection: socket.socket) -> None:
        reader, writer = await asyncio.open_connection(sock=connection)
        try:
            with contextlib.suppress(ConnectionError):
                await answer(reader, writer)
                writer.close()
                await writer.wait_closed()
        finally:
            writer.transport.abort()

    def accept() -> None:
        connection = for_event_loop(listener.accept()[0])
        task = asyncio.ensure_future(taken(connection))
        open_now.add(task)
        task.add_done_callback(open_now.discard)
        task.add_done_callback(lambda _: connection.close())

    with socket.create_server(address, backlog=128) as listener:
        listener.setblocking(False)
        add_reader(loop, listener, accept)
        try:
            yield
        finally:
            remove_reader(loop, listener)
            for task in open_now:
                task.cancel()
            if open_now:
                await asyncio.wait(open_now)
