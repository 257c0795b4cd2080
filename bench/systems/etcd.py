"""Measures servers of etcd's API with default settings, under the load of etcd's client for Go."""

import base64
import json
import shutil
import subprocess
import sys
import time
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from bench.harness.loads import Load, Measurement
from bench.harness.usage import Usage
from support import etcd
from support.waiting import eventually_in_thread

__all__ = ["Etcd", "Totora", "run_load"]

KEY: Final = base64.b64encode(b"key").decode()
REQUEST_S: Final = 0.2


def run_load(
    cluster: etcd.Cluster, member: int, operation: str, in_flight: int, seconds: float
) -> Measurement:
    """Run a closed loop of requests to one member. operation: `put`, of 256 bytes, or `get`."""
    command = [str(etcd.GO_CLIENTS), "load", "-endpoints", cluster.endpoint(member), "-operation", operation]
    command += ["-in-flight", str(in_flight), "-seconds", str(seconds)]
    usage = Usage(cluster.processes)
    answer = json.loads(subprocess.check_output(command))
    return Measurement(
        answer["per_s"], answer["p50_ms"], answer["p99_ms"], usage.cpu_us(answer["all"]), 0, usage.peak_mib
    )


class Totora(etcd.Cluster):
    """Nodes of `totora serve`."""

    @property
    def nodes(self) -> str:
        """The value of --nodes."""
        return ",".join(f"{peer}={host}:{port}" for peer, (host, port) in self.peers.items())

    def command(self, id: int, data: Path) -> list[str]:
        options = ["--id", str(id), "--nodes", self.nodes, "--etcd", self.endpoint(id), "--data", str(data)]
        return [sys.executable, "-m", "totora.cli", "serve", *options]


class Etcd:
    """A cluster of etcd, which syncs every write."""

    name = "etcd"

    def __init__(self, nodes: int = 3) -> None:
        self.nodes = nodes
        is_installed = shutil.which("etcd") and etcd.GO_CLIENTS.exists()
        self.missing = "" if is_installed else "install etcd and Go, and run tools/setup.sh bench"

    @contextmanager
    def start(self, folder: Path) -> Generator[_Session]:
        with etcd.Etcd(folder, "etcd", self.nodes) as cluster:
            yield _Session(cluster)


class _Session:
    def __init__(self, cluster: etcd.Cluster) -> None:
        self._cluster = cluster
        self._leader = cluster.wait_for_leader()
        self._followers = [id for id in cluster.clients if id != self._leader]

    def measure(self, load: Load, seconds: float) -> Measurement:
        operation = {"dict client": "put", "dict reads": "get"}[load.via]
        return run_load(self._cluster, self._leader, operation, load.in_flight, seconds)

    def fail_over(self) -> float:
        with ThreadPoolExecutor() as pool:
            killed_ns = time.monotonic_ns()
            self._cluster.kill(self._leader)
            return (min(pool.map(self._first_answer_ns, self._followers)) - killed_ns) / 1e6

    def restart(self) -> float:
        self._first_answer_ns(self._followers[0])
        began_ns = time.monotonic_ns()
        self._cluster.start(self._leader)
        return (self._first_answer_ns(self._leader, "kv/range") - began_ns) / 1e6

    def _first_answer_ns(self, member: int, path: str = "kv/put") -> int:
        """Repeat a request until it succeeds, and return the time of that moment."""

        def attempt() -> int | None:
            with suppress(OSError):
                self._cluster.post(member, path, {"key": KEY}, REQUEST_S)
                return time.monotonic_ns()
            return None

        return eventually_in_thread(f"member {member} answers", attempt)
