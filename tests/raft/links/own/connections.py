"""Connections as a program would write them: queues within one event loop, and sockets behind a server."""

import asyncio
from contextlib import suppress

from totora.raft.api.portal import Portal

NAMES = {id: (f"host-{id}.invalid", 1) for id in (1, 2, 3)}
"""Only `dial` gives them a meaning."""


class Pipe:
    """One end of two queues without a limit. fault: the name of what is wrong with its sending, from `FAULTS`."""

    def __init__(self, incoming, outgoing):
        self.incoming, self.outgoing = incoming, outgoing
        self.fault = None
        self.closes = 0

    async def send(self, data):
        await FAULTS.get(self.fault, _deliver)(self, data)

    async def recv(self):
        return await self.incoming.get()

    async def close(self):
        self.closes += 1
        if self.fault is None:
            self.outgoing.put_nowait(b"")
        elif self.fault == "stalls":
            await asyncio.Event().wait()


async def _deliver(pipe, data):
    pipe.outgoing.put_nowait(data)


async def _fail(pipe, data):
    raise LookupError("an error of the library")


async def _cancel(pipe, data):
    raise asyncio.CancelledError


async def _stall(pipe, data):
    await asyncio.Event().wait()


async def _vanish(pipe, data):
    pass


async def _drop_one(pipe, data):
    if b"!" in data:
        pipe.fault = None
    else:
        await _deliver(pipe, data)


async def _repeat(pipe, data):
    await _deliver(pipe, data)
    await _deliver(pipe, data)


FAULTS = {
    "fails": _fail,
    "is cancelled": _cancel,
    "stalls": _stall,
    "vanishes": _vanish,
    "drops one": _drop_one,
    "repeats": _repeat,
    "sends text": lambda pipe, data: _deliver(pipe, "text"),
    "sends garbage": lambda pipe, data: _deliver(pipe, b"GET / HTTP/1.1"),
}


def pipes():
    there, back = asyncio.Queue(), asyncio.Queue()
    return Pipe(back, there), Pipe(there, back)


class Switch:
    """Joins nodes and clients of one event loop. nodes: by address. ends: those of all connections so far."""

    def __init__(self):
        self.nodes, self.ends, self.tasks = {}, [], []
        self.options = {"dial": self.dial, "authenticated": True}

    async def dial(self, address):
        if address not in self.nodes:
            raise ConnectionRefusedError
        own, other = pipes()
        self.ends += own, other
        self.tasks.append(asyncio.create_task(self.nodes[address].serve(other)))
        return own

    async def until_served(self):
        """A node in another thread starts tasks on this event loop, so its connections must end before the loop does."""
        for end in self.ends:
            end.incoming.put_nowait(b"")
        await asyncio.wait(self.tasks)


class Socket:
    def __init__(self, reader, writer):
        self._reader, self._writer = reader, writer

    async def send(self, data):
        self._writer.write(data)
        await self._writer.drain()

    async def recv(self):
        return await self._reader.read(10_000)  # This divides records anywhere.

    async def close(self):
        self._writer.close()
        await self._writer.wait_closed()


class Servers:
    """A server for each of `NAMES`, on an event loop that is not that of any node. nodes: by ID."""

    def __init__(self):
        self.nodes, self._servers, self._tasks = {}, {}, set()
        self.options = {"dial": self.dial, "authenticated": True}

    def __enter__(self):
        self._portal = Portal.open("servers")
        self._portal.call(self._start)
        return self

    def __exit__(self, *_):
        try:
            self._portal.call(self._stop)
        finally:
            self._portal.close()

    async def _start(self):
        for id, name in NAMES.items():
            self._servers[name] = await asyncio.start_server(
                lambda *ends, id=id: self._accept(id, Socket(*ends)), "127.0.0.1", 0
            )

    async def _accept(self, id, socket):
        self._tasks.add(asyncio.current_task())
        if id in self.nodes:
            await self.nodes[id].serve(socket)
        else:
            with suppress(OSError):
                await socket.close()

    async def _stop(self):
        for server in self._servers.values():
            server.close()
        await asyncio.gather(*self._tasks)

    async def dial(self, address):
        return Socket(*await asyncio.open_connection(*self._servers[address].sockets[0].getsockname()))
