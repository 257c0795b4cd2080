"""Count the processor instructions of `LogApi.propose`, compared with creating, resolving and awaiting a future.

    python -m bench.edge [--callers 1024]

Needs valgrind. There is no node behind the interface: entries of one iteration of the event loop
are resolved two iterations later. Each result is the difference between a long and a short run,
which excludes the start.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import re
import shutil
import subprocess
import sys
from collections.abc import Awaitable, Callable
from typing import Any, Final

from bench.harness.folders import ROOT
from bench.harness.options import argument_parser
from totora.raft.client.client import Client
from totora.raft.session.groups import Appended, RequestGroup, ResolvePart
from totora.raft.system.loops import new_event_loop

__all__ = ["main"]


SHORT, LONG = 10_240, 30_720
REFS: Final = re.compile(r"I\s+refs:\s+([\d,]+)")


class Plain:
    """Creates a future for each entry, and resolves all futures of a turn of the event loop together."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._entries: list[bytes] = []
        self._futures: list[asyncio.Future[None]] = []

    def propose(self, entry: bytes) -> asyncio.Future[None]:
        if not self._futures:
            self._loop.call_soon(self._flush)
        future: asyncio.Future[None] = self._loop.create_future()
        self._entries.append(entry)
        self._futures.append(future)
        return future

    def _flush(self) -> None:
        futures, self._futures = self._futures, []
        b"".join(self._entries)
        self._entries.clear()
        self._loop.call_soon(self._resolve, futures)

    def _resolve(self, futures: list[asyncio.Future[None]]) -> None:
        for future in futures:
            future.set_result(None)


class Edge:
    """A backend that commits every entry, for a client without a cluster."""

    def __init__(self) -> None:
        self._call_soon = asyncio.get_running_loop().call_soon
        self._next_index = 1

    def client(self) -> Client[bytes]:
        client = Client({1: ("127.0.0.1", 1)}, entry_type=bytes)
        client._loop = asyncio.get_running_loop()
        backend: Any = self
        client._running = backend
        return client

    def open_group(
        self, need_bytes: int, limit_bytes: int, timeout_s: float | None, resolve: ResolvePart
    ) -> RequestGroup:
        group = RequestGroup(limit_bytes, 0, resolve)
        self._call_soon(self._flush, group)
        return group

    def _flush(self, group: RequestGroup) -> None:
        group.room_bytes = 0
        b"".join(group.taken)
        self._call_soon(self._resolve, group)

    def _resolve(self, group: RequestGroup) -> None:
        assert group.resolve is not None, "it is resolved once"
        group.resolve(Appended(self._next_index, 1))
        self._next_index += len(group.taken)


async def _play(what: str, callers: int, entries: int) -> None:
    propose: Callable[[bytes], Awaitable[object]] = (Plain() if what == "future" else Edge().client()).propose
    left = entries

    async def caller() -> None:
        nonlocal left
        while left > 0:
            left -= 1
            await propose(b"x" * 16)

    await asyncio.gather(*(caller() for _ in range(callers)))


def instructions(what: str, callers: int, collector: bool) -> int:
    """Return the number of processor instructions for one entry."""

    def of(entries: int) -> int:
        command = [
            "valgrind",
            "--tool=cachegrind",
            "--cache-sim=no",
            "--cachegrind-out-file=/dev/null",
            sys.executable,
        ]
        command += [
            "-m",
            "bench.tools.edge",
            "--callers",
            str(callers),
            "--play",
            what,
            "--entries",
            str(entries),
        ]
        command += [] if collector else ["--without-collector"]
        output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stderr
        found = REFS.search(output)
        assert found is not None, output
        return int(found[1].replace(",", ""))

    return (of(LONG) - of(SHORT)) // (LONG - SHORT)


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--callers", type=int, default=1_024)
    parser.add_argument("--play", choices=("future", "propose"), help=argparse.SUPPRESS)
    parser.add_argument("--entries", type=int, default=SHORT, help=argparse.SUPPRESS)
    parser.add_argument("--without-collector", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if options.play:
        if options.without_collector:
            gc.disable()
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(_play(options.play, options.callers, options.entries))
        return
    if shutil.which("valgrind") is None:
        parser.error("valgrind is not installed: apt-get install valgrind")
    for what in ("future", "propose"):
        for collector in (True, False):
            figure = instructions(what, options.callers, collector)
            print(
                json.dumps({"bench": "edge", "what": what, "collector": collector, "instructions": figure}),
                flush=True,
            )


if __name__ == "__main__":
    main()
