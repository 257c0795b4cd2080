"""The loads that are measured, the resulting figures, and the interface of the measured systems."""

import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager
from itertools import cycle
from pathlib import Path
from typing import Final, Literal, Protocol

import msgspec

from bench.harness.cluster import Worker
from bench.harness.folders import scratch
from bench.harness.output import emit, reporting_failure
from bench.harness.rounds import undisturbed
from bench.harness.usage import Usage

__all__ = [
    "READ_KEYS",
    "FailoverSession",
    "Load",
    "Measurement",
    "Session",
    "System",
    "is_installed",
    "keys",
    "measure",
    "read_loads",
    "run_load",
    "run_reads",
]

type Via = Literal[
    "node",
    "dict",
    "dict client",
    "dict reads",
    "machine",
    "machine reads",
    "counter",
    "stock",
    "async for",
    "for",
    "watches",
    "leader reads",
    "follower reads",
]

REQUESTS: Final[dict[Via, str]] = {
    "node": "append",
    "dict": "dictionary put",
    "dict client": "dictionary put from a client",
    "dict reads": "dictionary get from a client",
    "machine": "apply",
    "machine reads": "query from a client",
    "counter": "count a command",
    "stock": "change a map",
    "async for": "read the log in a task",
    "for": "read the log in a thread",
    "watches": "append and watch from a client",
    "leader reads": "read at the leader",
    "follower reads": "read at a follower",
}
"""A client is another process, connected over TCP. Other requests come from a node, by default the leader."""

WARM_UP_S: Final = 0.3
KEYS: Final = 100_000
READ_KEYS: Final = 1_000_000


def keys() -> Iterator[str]:
    """Return an endless sequence of dictionary keys of 16 bytes, in no particular order."""
    return cycle([f"{number * 7_919 % KEYS:016}" for number in range(KEYS)])


class Load(msgspec.Struct, frozen=True):
    """A closed loop with `in_flight` requests. Each response is followed by the next request.

    watches: the number of watches that must have received the entry before a request ends.
    keys: the number of keys among which a read at a node chooses. 0: it is another kind of load.
    operations: the number of operations in each command. The rate and the processor time are those of operations.
    """

    via: Via
    payload_bytes: int
    in_flight: int
    watches: int = 0
    keys: int = 0
    operations: int = 1

    def __str__(self) -> str:
        size = f"{self.payload_bytes} B" if self.payload_bytes < 1024 else f"{self.payload_bytes >> 10} KiB"
        watches = f", {self.watches:,} watching" if self.watches else ""
        operations = f", {self.operations:,} operations each" if self.operations > 1 else ""
        return f"{REQUESTS[self.via]}, {size}, {self.in_flight:,} in flight{watches}{operations}"


def read_loads(key_count: int = READ_KEYS) -> tuple[Load, ...]:
    """Return the linearizable reads with which the libraries are compared."""
    places: tuple[Via, ...] = ("leader reads", "follower reads")
    return tuple(Load(via, 16, in_flight, keys=key_count) for via in places for in_flight in (1, 1024))


class Measurement(msgspec.Struct, frozen=True):
    """The result of a load.

    per_s: the number of entries or reads per second. cpu_us: the processor time of all nodes for each of them.
    failed: the number of failed requests. memory_mib: the largest peak memory of a node process during the load.
    """

    per_s: float
    p50_ms: float
    p99_ms: float
    cpu_us: float = 0.0
    failed: int = 0
    memory_mib: float = 0.0


def run_load(driver: Worker, pids: list[int], load: Load, seconds: float) -> Measurement:
    """Let a worker warm up and then run the load. pids: the processes of the nodes."""
    fields = msgspec.structs.asdict(load)
    driver.ask("load", seconds=min(seconds, WARM_UP_S), **fields)
    usage = Usage(pids)
    answer = driver.ask("load", seconds=seconds, **fields)
    if not answer["commits"]:
        raise RuntimeError(f"no request succeeded: {load}")
    cpu_us = usage.cpu_us(answer["commits"] * load.operations)
    return Measurement(
        answer["commits_per_s"] * load.operations,
        answer["p50_ms"],
        answer["p99_ms"],
        cpu_us,
        answer["failures"],
        usage.peak_mib,
    )


def run_reads(
    nodes: Collection[Worker], find_leader: Callable[[], Worker], load: Load, seconds: float
) -> Measurement:
    """Run one of `read_loads` in the process of a node that has the role which it names."""
    leader = find_leader()
    follower = next(each for each in nodes if each is not leader)
    pids = [each.process.pid for each in nodes]
    found = run_load(leader if load.via == "leader reads" else follower, pids, load, seconds)
    # Reads succeed in both roles, so nothing else would show that the figure belongs to another row.
    if find_leader() is not leader:
        raise RuntimeError(f"the leader changed during the load: {load}")
    return found


class Session(Protocol):
    """A running cluster."""

    def measure(self, load: Load, seconds: float) -> Measurement: ...


class FailoverSession(Protocol):
    """A running cluster whose leader can be killed and restarted once."""

    def fail_over(self) -> float:
        """Kill the leader with SIGKILL. Returns the milliseconds until another node has carried out a new request.

        A request is new if it was sent after the kill, or if its entry has a later term.
        """
        ...

    def restart(self) -> float:
        """Write to a surviving node, and restart the killed one.

        Returns the milliseconds from the start of the process until the node has answered a linearizable read of this data.
        """
        ...


class System[S](Protocol):
    """A system that can be measured. missing: what is missing on this machine. Empty: nothing is missing."""

    @property
    def name(self) -> str: ...

    @property
    def missing(self) -> str: ...

    def start(self, folder: Path) -> AbstractContextManager[S]: ...


def measure(system: System[Session], loads: list[Load], seconds: float, parent: Path | None) -> None:
    """Run these loads in order on a new cluster, and print their figures. parent: see `scratch`."""
    with reporting_failure(system.name), scratch(parent) as folder, system.start(folder) as session:
        for load in loads:
            found = undisturbed(_reporting_failed_requests, system.name, session, load, seconds)
            emit(system=system.name, load=str(load), **msgspec.structs.asdict(found))


def _reporting_failed_requests(name: str, session: Session, load: Load, seconds: float) -> Measurement:
    """Measure a load. Failed requests are reported here, so that a repetition of the round does not hide them."""
    found = session.measure(load, seconds)
    if found.failed:
        emit(error=f"{name}, {load}: {found.failed} requests failed")
    return found


def is_installed(system: System[object]) -> bool:
    """Return whether the system can run here. If not, print on stderr what is missing."""
    if system.missing:
        print(f"without {system.name}: {system.missing}", file=sys.stderr)
    return not system.missing
