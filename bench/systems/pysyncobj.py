"""Measures PySyncObj on loopback, with one process for each node. The load comes from the leader's process.

PySyncObj does not sync its data to disk.

python -m bench.systems.pysyncobj SETUP    run a node; `PySyncObj` starts these processes and sends commands to their stdin
"""

import importlib
import importlib.util
import json
import logging
import queue
import sys
import threading
import time
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, Literal

from bench.harness import loads
from bench.harness.cluster import Answer, Worker, python, worker_processes
from bench.harness.floor import percentile
from bench.harness.loads import Load, Measurement, run_load
from support.ports import free_addresses
from support.processes import Processes
from support.waiting import eventually_in_thread

__all__ = ["PySyncObj"]

type Profile = Literal["nobatch", "tuned"]

PROFILES: Final[dict[str, dict[str, object]]] = {
    "nobatch": {"appendEntriesUseBatch": False},
    "tuned": {"appendEntriesPeriod": 0.001, "autoTickPeriod": 0.001},
}
"""nobatch: the best settings for one request in flight. tuned: the best settings for many."""

START_S: Final = 20.0
SETTLE_S: Final = 0.7

PUT_S: Final = 0.005
POLL_S: Final = 0.001
"""How often a restarted node checks its own state."""

type Command = dict[str, Any]


class PySyncObj:
    """A cluster of PySyncObj, with three nodes by default and data in memory."""

    def __init__(self, profile: Profile, nodes: int = 3) -> None:
        self.profile: Profile = profile
        self.nodes = nodes
        self.name = "PySyncObj"
        missing = importlib.util.find_spec("pysyncobj") is None
        self.missing = "pip install pysyncobj (`make bench` does)" if missing else ""

    @contextmanager
    def start(self, folder: Path) -> Generator[_Session]:
        addresses = [f"{host}:{port}" for host, port in free_addresses(self.nodes).values()]
        with worker_processes() as processes:
            yield _Session(processes, addresses, self.profile)


class _Session:
    """A running cluster. Nodes are identified by their addresses."""

    def __init__(self, processes: Processes, addresses: list[str], profile: Profile) -> None:
        self._processes = processes
        self._addresses = addresses
        self._profile = profile
        self._nodes: dict[str, Worker] = {}
        for address in self._addresses:
            self._start(address)
        for node in self._nodes.values():
            node.answer()
        self._leader = eventually_in_thread("PySyncObj has a leader", self._find_leader)
        time.sleep(SETTLE_S)

    def _start(self, own: str) -> Worker:
        others = [address for address in self._addresses if address != own]
        setup: dict[str, object] = {"own": own, "others": others, "profile": self._profile}
        self._nodes[own] = node = Worker(
            self._processes, self._addresses.index(own) + 1, python(setup, __name__)
        )
        return node

    def _find_leader(self) -> str | None:
        """Return the address of the leader, if all nodes are ready and know it."""
        statuses = [node.ask("status") for node in self._nodes.values()]
        leader, *others = {str(status["leader"]) for status in statuses}
        is_ready = all(status["ready"] for status in statuses)
        return leader if is_ready and not others and leader in self._nodes else None

    def measure(self, load: Load, seconds: float) -> Measurement:
        return run_load(self._nodes[self._leader], self._processes.pids, load, seconds)

    def fail_over(self) -> float:
        survivors = [node for address, node in self._nodes.items() if address != self._leader]
        killed = self._nodes[self._leader]
        killed_ns = time.monotonic_ns()
        killed.kill()
        for survivor in survivors:
            survivor.send("first_put")
        first_ns = min(int(survivor.answer()["at_ns"]) for survivor in survivors)
        killed.stop()
        return (first_ns - killed_ns) / 1e6

    def restart(self) -> float:
        newest = str(time.monotonic_ns())
        survivor = next(node for address, node in self._nodes.items() if address != self._leader)
        survivor.ask("keep", value=newest)
        began_ns = time.monotonic_ns()
        restarted = self._start(self._leader)
        restarted.send("first_shown", value=newest)
        restarted.answer()
        shown_ns = int(restarted.answer()["at_ns"])
        return (shown_ns - began_ns) / 1e6


# -- commands that run in a node's process


def _load(register: Any, success: object, command: Command) -> Answer:
    payload = "x" * command["payload_bytes"]
    keys = loads.keys() if command["via"] == "dict" else None
    latencies: list[float] = []
    clock = time.perf_counter
    begin = clock()
    end = begin + command["seconds"]
    counts = {"open": 0, "failed": 0}
    over = threading.Event()

    def submit() -> None:
        started = clock()
        counts["open"] += 1
        if keys is None:
            register.put(payload, callback=lambda _, error: finished(started, error))
        else:
            register.dictionary.set(next(keys), payload, callback=lambda _, error: finished(started, error))

    def finished(started: float, error: object) -> None:
        now = clock()
        counts["open"] -= 1
        if error != success:
            counts["failed"] += 1
        else:
            latencies.append(now - started)
        if now < end:
            submit()
        elif not counts["open"]:
            over.set()

    for _ in range(command["in_flight"]):
        submit()
    over.wait(command["seconds"] + START_S)
    elapsed_s = clock() - begin
    latencies.sort()
    return {
        "commits_per_s": round(len(latencies) / elapsed_s),
        "p50_ms": round(percentile(latencies, 0.5) * 1e3, 3),
        "p99_ms": round(percentile(latencies, 0.99) * 1e3, 3),
        "commits": len(latencies),
        "failures": counts["failed"],
    }


def _first_put(register: Any, success: object, _: Command) -> Answer:
    """Send a put every PUT_S until one succeeds. Returns the time of that moment (CLOCK_MONOTONIC)."""
    done_ns: queue.SimpleQueue[int] = queue.SimpleQueue()

    def finished(_: object, error: object) -> None:
        if error == success:
            done_ns.put(time.monotonic_ns())

    while True:
        register.put("x", callback=finished)
        with suppress(queue.Empty):
            return {"at_ns": done_ns.get(timeout=PUT_S)}


def _keep(register: Any, _: object, command: Command) -> Answer:
    register.keep(command["value"], sync=True, timeout=START_S)
    return {}


def _first_shown(register: Any, _: object, command: Command) -> Answer:
    """Wait until this node's own state machine has the newest value. Returns the time of that moment (CLOCK_MONOTONIC)."""
    while register.kept != command["value"]:
        time.sleep(POLL_S)
    return {"at_ns": time.monotonic_ns()}


def _status(register: Any, _: object, __: Command) -> Answer:
    return {"leader": str(register._getLeader()), "ready": bool(register.isReady())}


COMMANDS: Final = {
    "load": _load,
    "first_put": _first_put,
    "keep": _keep,
    "first_shown": _first_shown,
    "status": _status,
}


def _main() -> None:
    logging.disable()  # PySyncObj logs many warnings about its own log.
    setup = json.loads(sys.argv[1])
    library: Any = importlib.import_module("pysyncobj")
    values: Any = importlib.import_module("pysyncobj.batteries").ReplDict()

    class Register(library.SyncObj):  # type: ignore[misc]
        kept = ""
        dictionary = values  # A class attribute, because instance attributes are written into the snapshots.

        @library.replicated  # type: ignore[untyped-decorator]
        def put(self, value: str) -> None:
            self.value = value

        @library.replicated  # type: ignore[untyped-decorator]
        def keep(self, value: str) -> None:
            self.kept = value

    conf = library.SyncObjConf(**PROFILES[setup["profile"]])
    register: Any = Register(setup["own"], setup["others"], conf, consumers=[values])
    print(json.dumps({"started": setup["own"]}), flush=True)
    for line in sys.stdin:
        command = json.loads(line)
        answer = COMMANDS[command["do"]](register, library.FAIL_REASON.SUCCESS, command)
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    _main()
