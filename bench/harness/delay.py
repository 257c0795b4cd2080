"""A process that forwards TCP connections on loopback, and delays their data like a distant network."""

import asyncio
import json
import selectors
import socket
import sys
import time
from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from statistics import median
from typing import Final

from bench.harness.cluster import Worker, python, worker_processes
from support.ports import HOST, free_addresses

READ_BYTES: Final = 256 << 10
HELD_READS_MAX: Final = 1_024


@contextmanager
def delayed(ports: Sequence[int], round_trip_ms: float) -> Generator[Sequence[int]]:
    """Yield ports that lead to the given ones, with this additional time."""
    if not round_trip_ms:
        yield ports
        return
    entrances = [port for _, port in free_addresses(len(ports)).values()]
    setup = {"routes": list(zip(entrances, ports, strict=True)), "delay_s": round_trip_ms / 2_000}
    with worker_processes() as processes:
        Worker(processes, 0, python(setup, __name__)).answer()
        yield entrances


def measured_round_trip_ms(round_trip_ms: float) -> float:
    """The median time that a round trip takes with this argument of `delayed`."""
    times_s: list[float] = []
    with (
        socket.create_server((HOST, 0)) as server,
        delayed([server.getsockname()[1]], round_trip_ms) as (entrance,),
        socket.create_connection((HOST, entrance)) as near,
        server.accept()[0] as far,
    ):
        for _ in range(100):
            began_s = time.perf_counter()
            near.sendall(b"x")
            far.sendall(far.recv(1))
            near.recv(1)
            times_s.append(time.perf_counter() - began_s)
    return median(times_s) * 1e3


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_s: float) -> None:
    held = asyncio.Queue[tuple[float, bytes] | None](HELD_READS_MAX)

    async def read() -> None:
        with suppress(OSError):
            while data := await reader.read(READ_BYTES):
                await held.put((time.monotonic() + delay_s, data))
        await held.put(None)

    reading = asyncio.create_task(read())
    with closing(writer), suppress(OSError):
        while item := await held.get():
            due_s, data = item
            await asyncio.sleep(due_s - time.monotonic())
            writer.write(data)
            await writer.drain()
    reading.cancel()


async def _forward(
    port: int, delay_s: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    with closing(writer), suppress(OSError):
        far_reader, far_writer = await asyncio.open_connection(HOST, port)
        await asyncio.gather(_copy(reader, far_writer, delay_s), _copy(far_reader, writer, delay_s))


async def _serve(routes: list[tuple[int, int]], delay_s: float) -> None:
    servers = [
        await asyncio.start_server(partial(_forward, port, delay_s), HOST, entrance)
        for entrance, port in routes
    ]
    print("{}", flush=True)
    await asyncio.gather(*(server.serve_forever() for server in servers))


if __name__ == "__main__":
    # The default selector would round each delay up to whole milliseconds.
    asyncio.SelectorEventLoop(selectors.SelectSelector()).run_until_complete(
        _serve(**json.loads(sys.argv[1]))
    )
