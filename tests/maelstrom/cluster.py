"""`Cluster`: node processes for Maelstrom's protocol, and a simulated network with faults between them.

Messages between nodes can be delayed, lost or duplicated, and are dropped at partitions. Messages between a client and its node
have no faults and no delay, as if both ran on one machine, because a delay would hide errors. A seed determines the faults. Their
exact times also depend on the scheduler of the operating system.
"""

import asyncio
import contextlib
import itertools
import random
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Literal

import msgspec

from tests.maelstrom.messages import Lines, Packet, WriteEnd, encode_packet

INIT_S: Final = 10.0
"""The maximum time until a node answers `init`, as in Maelstrom."""

UNREAD_BYTES_MAX: Final = 16 << 20
"""The maximum size of unread input of a node. Above it, messages to the node are dropped."""

Distribution = Literal["constant", "uniform", "exponential"]

_PACKET: Final = msgspec.json.Decoder(Packet)
_OBJECT: Final = msgspec.json.Decoder(dict[str, Any])


class ProtocolViolation(Exception):
    """The program violated Maelstrom's protocol. `str()` describes how."""


@dataclass(frozen=True, slots=True)
class NetworkFaults:
    """The faults of the network between nodes.

    latency_s: the mean latency.
    loss, duplication: the shares of messages that are lost or duplicated, from 0 to 1.
    """

    latency_s: float = 0.0
    distribution: Distribution = "uniform"
    loss: float = 0.0
    duplication: float = 0.0

    def delay_s(self, rng: random.Random) -> float:
        match self.distribution:
            case "constant":
                return self.latency_s
            case "uniform":
                return 2 * self.latency_s * rng.random()
            case "exponential":
                return rng.expovariate(1 / self.latency_s) if self.latency_s else 0.0


# -- partitions, as sets of pairs of nodes that cannot reach each other


def halves(names: Sequence[str], size: int, rng: random.Random) -> set[frozenset[str]]:
    """Separate `size` random nodes from the others."""
    shuffled = rng.sample(names, len(names))
    return {frozenset(pair) for pair in itertools.product(shuffled[:size], shuffled[size:])}


def isolated(names: Sequence[str], rng: random.Random) -> set[frozenset[str]]:
    """Separate one random node from the others."""
    return halves(names, 1, rng)


def ring(names: Sequence[str], rng: random.Random) -> set[frozenset[str]]:
    """Arrange the nodes in a ring in which only near nodes reach each other. Each node reaches a majority, but no two nodes reach
    the same one. Needs at least four nodes.
    """
    circle = rng.sample(names, len(names))
    reach = (len(names) // 2 + 1) // 2  # With this many nodes on each side, a node reaches a majority.
    near = {
        frozenset((name, circle[(index + step) % len(circle)]))
        for index, name in enumerate(circle)
        for step in range(1, reach + 1)
    }
    return {frozenset(pair) for pair in itertools.combinations(names, 2)} - near


@dataclass(slots=True, eq=False)
class _Process:
    """The process of a node, from one start to its end."""

    popen: subprocess.Popen[bytes]
    initialized: asyncio.Future[None]
    source: asyncio.ReadTransport | None = None
    sink: asyncio.WriteTransport | None = None
    killed: bool = False

    def write(self, line: bytes) -> None:
        if self.sink is not None and self.sink.get_write_buffer_size() <= UNREAD_BYTES_MAX:
            self.sink.write(line)


class Cluster:
    """The nodes n1, n2 and so on, and their network.

    command: the command that starts one node.
    folder: the directory for the stderr output of each node.
    replied: called with each message from a node to a client: the name of the client, the body, and the time in
        nanoseconds.
    broken: gets an exception when a node violates the protocol.
    """

    def __init__(
        self,
        size: int,
        command: Sequence[str],
        folder: Path,
        network: NetworkFaults,
        rng: random.Random,
        replied: Callable[[str, dict[str, Any], int], None],
    ) -> None:
        self.names = [f"n{number}" for number in range(1, size + 1)]
        self.cuts: set[frozenset[str]] = set()
        self.counts: Counter[str] = Counter()
        self.broken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._command = command
        self._folder = folder
        self._network = network
        self._rng = rng
        self._replied = replied
        self._processes: dict[str, _Process] = {}

    @property
    def down(self) -> list[str]:
        return [name for name in self.names if name not in self._processes]

    # -- processes

    async def start(self, names: Iterable[str]) -> None:
        """Start nodes and wait until they are initialized. Raises ProtocolViolation if one fails to start."""
        await asyncio.gather(*map(self._start, names))

    async def _start(self, name: str) -> None:
        loop = asyncio.get_running_loop()
        popen = self._spawn(name)
        process = self._processes[name] = _Process(popen, loop.create_future())
        lines = Lines(
            lambda line: self._line(name, process, line),
            lambda: self._ended(name, process),
            lambda: self._fail(f"{name} sent a line that is too long"),
        )
        process.source, _ = await loop.connect_read_pipe(lambda: lines, popen.stdout)
        process.sink, _ = await loop.connect_write_pipe(lambda: WriteEnd(lambda: None), popen.stdin)
        init = {"type": "init", "msg_id": 1, "node_id": name, "node_ids": self.names}
        process.write(encode_packet("c0", name, init))
        try:
            await asyncio.wait_for(process.initialized, INIT_S)
        except TimeoutError:
            self._fail(f"{name} did not answer init within {INIT_S:.0f} s")
            raise ProtocolViolation(f"{name} did not answer init within {INIT_S:.0f} s") from None

    def _spawn(self, name: str) -> subprocess.Popen[bytes]:
        with (self._folder / f"{name}.log").open("ab") as log:
            try:
                return subprocess.Popen(
                    self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log
                )
            except OSError as error:
                raise ProtocolViolation(
                    f"cannot run {self._command[0]}: {error.strerror or error}"
                ) from error

    def kill(self, names: Iterable[str]) -> None:
        """Kill nodes with SIGKILL."""
        for name in names:
            process = self._processes.pop(name, None)
            if process is not None:
                process.killed = True
                process.popen.kill()
                process.popen.wait()
                if process.source is not None:
                    process.source.close()
                if process.sink is not None and not process.sink.is_closing():
                    process.sink.abort()
                if not process.initialized.done():
                    process.initialized.cancel()

    def _ended(self, name: str, process: _Process) -> None:
        if not process.killed:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.popen.wait(1)
            self._fail(f"{name} ended by itself, with exit code {process.popen.returncode}")

    def _fail(self, why: str) -> None:
        if not self.broken.done():
            self.broken.set_exception(ProtocolViolation(why))
        for process in self._processes.values():
            if not process.initialized.done():
                process.initialized.set_exception(ProtocolViolation(why))

    # -- messages

    def send(self, client: str, name: str, body: dict[str, Any]) -> None:
        """Send a message from a client to a node, without delay."""
        process = self._processes.get(name)
        if process is not None:
            process.write(encode_packet(client, name, body))

    def _line(self, name: str, process: _Process, line: bytes) -> None:
        if process.killed:
            return
        try:
            packet = _PACKET.decode(line)
            if packet.src != name:
                raise ValueError(f"its src is {packet.src!r}")
            if packet.dest in self.names:
                self._transmit(packet, line)
                return
            body = _OBJECT.decode(packet.body)
            if not isinstance(body.get("type"), str):
                raise ValueError("its body has no type")
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            self._fail(f"{name} sent an invalid message: {error}: {line[:100]!r}")
            return
        if packet.dest != "c0":
            self._replied(packet.dest, body, time.monotonic_ns())
        elif body["type"] == "init_ok" and not process.initialized.done():
            process.initialized.set_result(None)
        elif body["type"] != "init_ok":
            self._fail(f"{name} refused init: {body}")

    def _transmit(self, packet: Packet, line: bytes) -> None:
        rng, network = self._rng, self._network
        self.counts["sent"] += 1
        if rng.random() < network.loss:
            self.counts["lost"] += 1
            return
        copies = 1
        if rng.random() < network.duplication:
            self.counts["doubled"] += 1
            copies = 2
        loop = asyncio.get_running_loop()
        for _ in range(copies):
            loop.call_later(network.delay_s(rng), self._arrive, packet.src, packet.dest, line)

    def _arrive(self, source: str, name: str, line: bytes) -> None:
        process = self._processes.get(name)
        if frozenset((source, name)) in self.cuts:
            self.counts["cut"] += 1
        elif process is not None:
            process.write(line + b"\n")
