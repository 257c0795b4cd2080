"""Commands for a node with the key-value state machine: fill its state, run loads, and measure delays of the event loop.

The results have a fixed size, because the memory of these processes is measured, too.
"""

import asyncio
import math
import os
import time
from base64 import b64encode
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from itertools import count
from random import random
from typing import Any, Final

from totora import Client, Node, Ok, RaftError
from totora.raft.session.requests import Result
from totora.sim.workloads.key_value import Command, Get, KeyValue, Put

__all__ = ["COMMANDS", "Histogram", "KeyValueClient", "KeyValueNode", "get", "get_random", "put", "with_keys"]

type KeyValueNode = Node[Command, Any, Any, Any]
type KeyValueClient = Client[Command, Any, Any, Any]
type Answer = dict[str, Any]

VALUES: Final = 64
"""The number of different values. They are so many that compression does not find repetitions."""

LOAD_KEYS: Final = 1_000
IN_FLIGHT_MAX: Final = 16_000
"""The maximum number of requests in flight in an open loop. Further requests are dropped and counted."""

TICK_S: Final = 0.002
PAUSE_S: Final = 0.005
WATCH_S: Final = 0.001


class Histogram:
    """A histogram of times, in steps of 5 %."""

    STEPS: Final = 1 / math.log(1.05)

    def __init__(self) -> None:
        self.worst_s = 0.0
        self._counts: Counter[int] = Counter()

    def add(self, seconds: float) -> None:
        self._counts[int(math.log(max(seconds, 1e-6) * 1e6) * self.STEPS)] += 1
        if seconds > self.worst_s:
            self.worst_s = seconds

    def ms(self, fraction: float) -> float | None:
        """Return a percentile in milliseconds."""
        left = fraction * self._counts.total()
        for step in sorted(self._counts):
            left -= self._counts[step]
            if left <= 0:
                return round(math.exp((step + 1) / self.STEPS) / 1e3, 3)
        return None


def texts(value_bytes: int) -> list[str]:
    """Return values that can hardly be compressed."""
    return [b64encode(os.urandom(value_bytes))[:value_bytes].decode() for _ in range(VALUES)]


def put(node: KeyValueNode, value_bytes: int) -> Callable[[], Awaitable[object]]:
    """Return the request of a closed loop, which overwrites one of a few keys."""
    numbers, value = count(), texts(value_bytes)[0]
    return lambda: node.apply(Put(f"load{next(numbers) % LOAD_KEYS}", value))


def get(client: KeyValueClient) -> Callable[[], Awaitable[object]]:
    """Return the request of a closed loop, which reads one of the keys that `put` writes."""
    numbers = count()
    return lambda: client.query(Get(f"load{next(numbers) % LOAD_KEYS}"))


def with_keys(key_count: int) -> KeyValue:
    """Return a machine that begins with keys of 16 bytes, because writing a million would take too long.

    Each key is its own value, so that every answer can be checked.
    """
    machine = KeyValue()
    machine.values.update((key, key) for key in map("{:016}".format, range(key_count)))
    return machine


def get_random(node: KeyValueNode, key_count: int) -> Callable[[], Awaitable[object]]:
    """Return the request of a closed loop, which reads one of the keys of `with_keys`."""

    async def request() -> None:
        key = f"{int(random() * key_count):016}"  # `randrange` would add more to the measured time.
        if (value := await node.query(Get(key))) != key:
            raise RuntimeError(f"the key {key} has the wrong value {value!r}")

    return request


async def fill(node: KeyValueNode, command: dict[str, Any]) -> Answer:
    """Write `bytes` bytes of values to `keys` keys in turn."""
    values = texts(command["value_bytes"])
    puts = command["bytes"] // command["value_bytes"]
    numbers = iter(range(puts))
    began = time.perf_counter()

    async def caller() -> None:
        for number in numbers:
            key = f"key{number % command['keys']}"
            while True:
                try:
                    await node.apply(Put(key, values[number % VALUES]))
                    break
                except RaftError:
                    await asyncio.sleep(PAUSE_S)

    await asyncio.gather(*(caller() for _ in range(command["in_flight"])))
    return {"puts": puts, "seconds": round(time.perf_counter() - began, 2)}


async def repeat(node: Node[Any, Any, Any, Any], command: dict[str, Any]) -> Answer:
    """Commit a number of entries, one in each request and `in_flight` at a time.

    A node with a state machine overwrites a few keys.
    """
    numbers = iter(range(command["entries"]))
    entry = b"x" * command["payload_bytes"]
    ask = put(node, command["payload_bytes"]) if command["machine"] else lambda: node.propose(entry)
    began = time.perf_counter()

    async def caller() -> None:
        for _ in numbers:
            while True:
                try:
                    await ask()
                    break
                except RaftError:
                    await asyncio.sleep(PAUSE_S)

    await asyncio.gather(*(caller() for _ in range(command["in_flight"])))
    return {"per_s": round(command["entries"] / (time.perf_counter() - began))}


class _OpenLoop:
    """Sends puts at a fixed rate, without waiting for responses. Latencies are measured from the time when a request was due."""

    def __init__(self, node: KeyValueNode, per_s: float, value_bytes: int) -> None:
        self._node = node
        self._per_s = per_s
        self._value = texts(value_bytes)[0]
        self._in_flight = self.failures = self.dropped = 0
        self.histogram = Histogram()
        self.each_s: Counter[int] = Counter()
        """The number of successful requests in each second."""
        self.began = time.perf_counter()

    async def run(self) -> None:
        sent = 0
        while True:
            due = int((time.perf_counter() - self.began) * self._per_s)
            for number in range(sent, due):
                if self._in_flight >= IN_FLIGHT_MAX:
                    self.dropped += due - number
                    break
                self._send(number)
            sent = due
            await asyncio.sleep(TICK_S)

    def _send(self, number: int) -> None:
        due_s = self.began + number / self._per_s

        def respond(result: Result[Any]) -> None:
            self._in_flight -= 1
            now = time.perf_counter()
            if isinstance(result, Ok):
                self.histogram.add(now - due_s)
                self.each_s[int(now - self.began)] += 1
            else:
                self.failures += 1

        self._in_flight += 1
        self._node.submit_command(Put(f"load{number % LOAD_KEYS}", self._value), respond)

    def answer(self) -> Answer:
        elapsed_s = time.perf_counter() - self.began
        whole = [self.each_s[second] for second in range(int(elapsed_s))]
        return {
            "seconds": round(elapsed_s, 2),
            "per_s": round(self.each_s.total() / elapsed_s),
            "per_s_worst": min(whole, default=0),
            "failures": self.failures,
            "dropped": self.dropped,
            "p50_ms": self.histogram.ms(0.5),
            "p99_ms": self.histogram.ms(0.99),
            "max_ms": round(self.histogram.worst_s * 1e3, 1),
        }


class _Watch:
    """Measures how late a timer of the event loop is."""

    def __init__(self) -> None:
        self.histogram = Histogram()

    async def run(self) -> None:
        clock = time.perf_counter
        while True:
            due_s = clock() + WATCH_S
            await asyncio.sleep(WATCH_S)
            self.histogram.add(clock() - due_s)

    def answer(self) -> Answer:
        return {"p99_ms": self.histogram.ms(0.99), "max_ms": round(self.histogram.worst_s * 1e3, 1)}


_running: dict[str, tuple[asyncio.Task[None], _OpenLoop | _Watch]] = {}


def _begin(name: str, what: _OpenLoop | _Watch, running: Coroutine[Any, Any, None]) -> Answer:
    _running[name] = asyncio.ensure_future(running), what
    return {}


async def _end(name: str) -> Answer:
    task, what = _running.pop(name)
    task.cancel()
    await asyncio.wait([task])
    if not task.cancelled():
        task.result()
    return what.answer()


async def begin_open_loop(node: KeyValueNode, command: dict[str, Any]) -> Answer:
    loop = _OpenLoop(node, command["per_s"], command["value_bytes"])
    return _begin("open_loop", loop, loop.run())


async def end_open_loop(_: KeyValueNode, __: dict[str, Any]) -> Answer:
    return await _end("open_loop")


async def begin_watch(_: KeyValueNode, __: dict[str, Any]) -> Answer:
    watch = _Watch()
    return _begin("watch", watch, watch.run())


async def end_watch(_: KeyValueNode, __: dict[str, Any]) -> Answer:
    return await _end("watch")


COMMANDS: Final = {
    "fill": fill,
    "repeat": repeat,
    "begin_open_loop": begin_open_loop,
    "end_open_loop": end_open_loop,
    "begin_watch": begin_watch,
    "end_watch": end_watch,
}
"""The commands of a node with a state machine, in addition to those in `worker.COMMANDS`."""
