"""Measure three nodes with a `SqliteMachine`: their rate, and their memory and restarts with a large state.

    python -m bench.sqlite [--rounds 3] [--seconds 3] [--state-mib 2048]

The rate is that of puts of 256 bytes at 100,000 random keys, in batches of 256, until all three databases have them. It is
compared with three processes that put the same batches into SQLite at once, and with PySyncObj. The large state needs up to
20 times its size on the disk. All settings have their defaults.

Prints a JSON line for each rate and each step, and on stderr what has led to each election. Exits with 1 if a target is missed.
"""

import importlib.util
import sys
import time
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from bench.harness.cluster import Worker, python, worker_processes
from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit, reporting_failure
from bench.harness.snapshots import until, until_idle
from bench.harness.usage import io_bytes, peak_mib, reset_peaks
from bench.systems.sqlite.table import BATCH_PUTS, BATCHES_IN_FLIGHT, KEYS, VALUE_BYTES
from bench.systems.sqlite.totora import TIMEOUT_S, RowsCluster
from support.ports import free_addresses

__all__ = ["main"]

NODES: Final = 3
RATIO_MIN: Final = 0.8
PEAK_MIB_MAX: Final = 200
RESTART_PERCENT_MAX: Final = 5
MISSED_PUTS: Final = 1_024
POLL_S: Final = 0.01


@contextmanager
def cluster_and_client(folder: Path) -> Generator[tuple[RowsCluster, Worker]]:
    with ExitStack() as running:
        cluster = RowsCluster(NODES, folder)
        running.callback(cluster.stop)
        cluster.start_all()
        cluster.leader()
        client = cluster.client()
        running.callback(client.stop)
        client.ask("get", key=0)  # It is connected.
        yield cluster, client


@contextmanager
def started(module: str, setups: list[dict[str, object]]) -> Generator[list[Worker]]:
    with worker_processes() as processes, ExitStack() as running:
        workers = [Worker(processes, id, python(setup, module)) for id, setup in enumerate(setups)]
        for worker in workers:
            running.callback(worker.stop)
        for worker in workers:
            worker.answer()
        yield workers


def until_applied(cluster: RowsCluster) -> None:
    nodes = cluster.workers.values()
    index = max(node.ask("status")["commit_index"] for node in nodes)
    until(
        "all have applied",
        lambda: all(node.ask("status")["applied_index"] >= index for node in nodes),
        POLL_S,
    )


def term_of(cluster: RowsCluster) -> int:
    return max(int(node.ask("status")["term"]) for node in cluster.workers.values())


def report_elections(cluster: RowsCluster, first_term: int) -> int:
    """Return the number of elections after this term. If there were any, print what the nodes know about them."""
    count = term_of(cluster) - first_term
    if count == 0:
        return 0
    answers = {id: node.ask("explain_elections") for id, node in cluster.workers.items()}
    events = sorted(line for answer in answers.values() for line in answer["events"])
    durations = [f"node {id} has {line}" for id, answer in answers.items() for line in answer["durations"]]
    print(f"elections after term {first_term}: {count}", *events, *durations, sep="\n  ", file=sys.stderr)
    return count


# -- the rate


def bare_rate(folder: Path, seconds: float, *, has_savepoints: bool = True) -> dict[str, float]:
    setups: list[dict[str, object]] = [
        {"folder": str(folder / str(id)), "has_savepoints": has_savepoints} for id in range(NODES)
    ]
    with started("bench.systems.sqlite.bare", setups) as workers:
        began_s = time.monotonic()
        for worker in workers:
            worker.send("load", seconds=seconds)
        puts = sum(worker.answer(TIMEOUT_S)["puts"] for worker in workers)
        return {"per_s": puts / NODES / (time.monotonic() - began_s)}


def totora_rate(folder: Path, seconds: float) -> dict[str, float]:
    with cluster_and_client(folder) as (cluster, client):
        first_term = term_of(cluster)
        began_s = time.monotonic()
        puts = client.ask("load", seconds=seconds, keys=KEYS, value_bytes=VALUE_BYTES)["puts"]
        until_applied(cluster)
        return {
            "per_s": puts / (time.monotonic() - began_s),
            "elections": report_elections(cluster, first_term),
        }


def pysyncobj_rate(folder: Path, seconds: float) -> dict[str, float]:
    addresses = [f"{host}:{port}" for host, port in free_addresses(NODES).values()]
    setups: list[dict[str, object]] = [
        {"own": own, "others": [each for each in addresses if each != own], "folder": str(folder / str(id))}
        for id, own in enumerate(addresses)
    ]
    with started("bench.systems.sqlite.pysyncobj", setups) as nodes:
        until("PySyncObj is ready", lambda: all(node.ask("status")["ready"] for node in nodes))
        leader = nodes[addresses.index(nodes[0].ask("status")["leader"])]
        began_s = time.monotonic()
        in_flight = BATCHES_IN_FLIGHT * BATCH_PUTS
        load = leader.ask("load", seconds=seconds, via="log", payload_bytes=VALUE_BYTES, in_flight=in_flight)
        puts = load["commits"]
        until("all have applied", lambda: all(node.ask("status")["puts"] >= puts for node in nodes), POLL_S)
        return {"per_s": puts / (time.monotonic() - began_s)}


def measure_rates(parent: Path | None, rounds: int, seconds: float) -> bool:
    """The systems take turns, each time with empty tables. Returns whether totora meets its targets."""
    systems: dict[str, Callable[[Path, float], dict[str, float]]] = {
        "SQLite alone, without savepoints": partial(bare_rate, has_savepoints=False),
        "totora": totora_rate,
    }
    if importlib.util.find_spec("pysyncobj") is not None:
        systems["PySyncObj"] = pysyncobj_rate
    own: list[dict[str, float]] = []
    for _ in range(rounds):
        with scratch(parent) as folder:
            bare_per_s = bare_rate(folder, seconds)["per_s"]
        emit(system="SQLite alone", per_s=bare_per_s, ratio=1)
        for name, measure in systems.items():
            with reporting_failure(name), scratch(parent) as folder:
                figures = measure(folder, seconds)
                figures["ratio"] = figures["per_s"] / bare_per_s
                emit(system=name, **figures)
                if name == "totora":
                    own.append(figures)
    is_fast = len(own) == rounds and median(each["ratio"] for each in own) >= RATIO_MIN
    return is_fast and not any(each["elections"] for each in own)


# -- a large state


class LargeState:
    """The steps of one cluster. is_within_targets: all steps so far have met them."""

    def __init__(
        self, cluster: RowsCluster, client: Worker, folder: Path, state_mib: int, row_bytes: int
    ) -> None:
        self._cluster = cluster
        self._client = client
        self._folder = folder
        self._state_mib = state_mib
        self._rows = {"keys": (state_mib << 20) // row_bytes, "value_bytes": row_bytes}
        self.is_within_targets = True

    def _pids(self) -> list[int]:
        return [node.process.pid for node in self._cluster.workers.values()]

    @contextmanager
    def _step(self, name: str) -> Generator[dict[str, float]]:
        """Measure a block, which may add figures."""
        figures: dict[str, float] = {}
        first_term = term_of(self._cluster)
        reset_peaks(self._pids())
        began_s = time.monotonic()
        yield figures
        until_applied(self._cluster)
        figures["seconds"] = time.monotonic() - began_s
        until_idle(self._folder)  # A snapshot that has begun belongs to this step.
        figures["peak_mib"] = max(figures.get("peak_mib", 0), peak_mib(self._pids()))
        figures["elections"] = report_elections(self._cluster, first_term)
        emit(step=name, state_mib=self._state_mib, **figures)
        percent = max(figures.get("read_percent", 0), figures.get("written_percent", 0))
        if figures["peak_mib"] > PEAK_MIB_MAX or figures["elections"] or percent > RESTART_PERCENT_MAX:
            self.is_within_targets = False

    def serve(self, seconds: float) -> None:
        with self._step("filling and serving"):
            self._client.send("fill", **self._rows)
            self._client.answer(TIMEOUT_S)
            self._client.ask("load", seconds=seconds, **self._rows)

    def snapshot(self, seconds: float) -> None:
        with self._step("a snapshot on all nodes, beside puts"):
            for node in self._cluster.workers.values():
                node.send("snapshot")
            self._client.send("load", seconds=seconds, **self._rows)
            for worker in (self._client, *self._cluster.workers.values()):
                worker.answer(TIMEOUT_S)

    def restart(self, *, is_edited: bool = False) -> None:
        """Of a follower, because the restart of a leader is meant to cause an election.

        is_edited: it misses some puts, and then executes them with other code, as in a rolling deploy.
        """
        leader = self._cluster.leader()
        stopping = next(node for node in self._cluster.workers.values() if node is not leader)
        with self._step("a restart with edited code" if is_edited else "a clean restart") as figures:
            stop = stopping.ask("stop", seconds=TIMEOUT_S)
            stopping.stop()
            if is_edited:
                self._client.ask("fill", **self._rows | {"keys": min(MISSED_PUTS, self._rows["keys"])})
            node = self._cluster.start(stopping.id, is_edited=is_edited)
            node.answer(TIMEOUT_S)
            answer = node.ask("get", seconds=TIMEOUT_S, key=self._rows["keys"] - 1)
            read_bytes, written_bytes = io_bytes(node.process.pid)
            if answer["value_bytes"] != self._rows["value_bytes"]:
                raise RuntimeError("the restarted node lacks the last row")
            state_bytes = self._state_mib << 20
            figures["read_percent"] = 100 * read_bytes / state_bytes
            figures["written_percent"] = 100 * (stop["written_bytes"] + written_bytes) / state_bytes
            figures["peak_mib"] = stop["peak_mib"]

    def compare(self) -> None:
        """After a restart with edited code, the nodes also do this by themselves."""
        with self._step("a comparison of all nodes"):
            if difference := self._client.ask("compare", seconds=TIMEOUT_S)["difference"]:
                raise RuntimeError(difference)

    def join(self) -> None:
        leader = self._cluster.leader()
        id = NODES + 1
        self._cluster.nodes[id] = free_addresses(1)[1]
        with self._step("a fourth node joins"):
            self._cluster.start(id, join=True).answer()
            leader.ask("add_member", seconds=TIMEOUT_S, member=id, address=self._cluster.nodes[id])


def measure_large_state(parent: Path | None, state_mib: int, row_bytes: int, seconds: float) -> bool:
    """Returns whether the nodes meet their targets."""
    with scratch(parent) as folder, cluster_and_client(folder) as (cluster, client):
        steps = LargeState(cluster, client, folder, state_mib, row_bytes)
        steps.serve(seconds)
        # Not directly after a snapshot, which would be the easiest moment.
        steps.restart()
        steps.snapshot(seconds)
        steps.join()
        steps.restart(is_edited=True)
        steps.compare()
        return steps.is_within_targets


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rounds", type=int, default=3, help="of the rates; 0: none")
    parser.add_argument("--seconds", type=float, default=3.0, help="the duration of each load")
    parser.add_argument("--state-mib", type=int, default=2_048, help="the size of the large state; 0: none")
    parser.add_argument("--row-bytes", type=int, default=4_000, help="the size of its rows")
    parser.add_argument("--no-targets", action="store_true", help="do not exit with 1 for a missed target")
    options = parser.parse_args(arguments)
    met = []
    if options.rounds:
        met.append(measure_rates(options.folder, options.rounds, options.seconds))
    if options.state_mib:
        met.append(measure_large_state(options.folder, options.state_mib, options.row_bytes, options.seconds))
    return int(not all(met) and not options.no_targets)


if __name__ == "__main__":
    sys.exit(main())
