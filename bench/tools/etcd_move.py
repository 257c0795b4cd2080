"""Measure the import of a snapshot of etcd, and `etcdctl snapshot save` under load.

    python -m bench.etcd_move [--store-mb 100,1000] [--value-bytes 1024]

For each size, `totora restore` creates three members. While 64 clients write to the leader, etcdctl
saves a snapshot from it. All settings have their defaults. Prints one JSON line for each size, and an
error if there was an election, or if a cost for each MB grows by more than half with the size.
"""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from bench.harness.folders import scratch
from bench.harness.options import argument_parser, numbers
from bench.harness.output import emit
from bench.harness.usage import Usage, memory_bytes, peak_memory_bytes
from bench.systems.etcd import Totora
from support.etcd import GO_CLIENTS
from totora.etcd.snapshots import records
from totora.etcd.snapshots.writer import Row, count_pages, file_parts
from totora.etcd.wire.kv import KeyValue
from totora.etcd.wire.protobuf import encode
from totora.state.machine.steps import finish

__all__ = ["main"]

MB: Final = 1_000_000
MIB: Final = 1 << 20
WITHIN_S: Final = 600.0

GROWTH_MAX: Final = 1.5
LINEAR: Final = ("import_cpu_s", "import_mib", "export_cpu_s")
"""These costs must be proportional to the size."""


def write_snapshot(file: Path, keys: int, value_bytes: int) -> None:
    def changes() -> Iterator[Row]:
        for revision in range(2, keys + 2):
            pair = KeyValue(b"/registry/pods/%09d" % revision, revision, revision, 1, os.urandom(value_bytes))
            yield records.REVISION.pack(revision, b"_", 0), encode(pair)

    # As in Kubernetes, the history is compacted.
    meta = [(name, records.REVISION.pack(keys, b"_", 0)) for name in records.COMPACTIONS]
    buckets = {records.KEYS: changes, records.META: lambda: meta}
    with file.open("wb") as output:
        output.writelines(file_parts(buckets, *finish(count_pages(buckets))))


def restore(cluster: Totora, id: int, file: Path, data: Path) -> dict[str, float]:
    words = ["restore", str(file), "--data", str(data), "--id", str(id), "--nodes", cluster.nodes, "--write"]
    process = subprocess.Popen(
        [sys.executable, "-m", "totora.cli", *words], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, process.args)
    return {"import_cpu_s": usage.ru_utime + usage.ru_stime, "import_mib": usage.ru_maxrss / 1_024}


def save(cluster: Totora, id: int, file: Path) -> None:
    command = ["etcdctl", "--endpoints", cluster.endpoint(id), "snapshot", "save", str(file)]
    subprocess.run(command, check=True, capture_output=True, timeout=WITHIN_S)
    file.unlink()


@contextmanager
def writing(cluster: Totora, id: int) -> Generator[None]:
    """64 clients write during the block, and none of their requests fails."""
    command = [str(GO_CLIENTS), "load", "-endpoints", cluster.endpoint(id), "-operation", "put"]
    with subprocess.Popen([*command, "-in-flight", "64", "-seconds", str(WITHIN_S)]) as load:
        try:
            time.sleep(1)
            yield
            if load.poll() is not None:
                raise subprocess.CalledProcessError(load.returncode, load.args)
        finally:
            load.kill()


def term(cluster: Totora) -> int:
    return max(
        int(cluster.post(id, "maintenance/status", {}, WITHIN_S)["raftTerm"]) for id in cluster.clients
    )


def measure(store_mb: int, value_bytes: int, folder: Path) -> dict[str, float]:
    file, cluster = folder / "etcd.db", Totora(folder)
    cluster.start_s = WITHIN_S
    write_snapshot(file, store_mb * MB // value_bytes, value_bytes)
    with ThreadPoolExecutor() as pool:
        found, *_ = pool.map(lambda id: restore(cluster, id, file, folder / str(id)), cluster.clients)
    file.unlink()
    with cluster:
        leader = cluster.wait_for_leader()
        process, first_term = cluster.processes[leader - 1], term(cluster)
        usage, before_bytes = Usage([process]), memory_bytes(process)
        save(cluster, leader, file)
        found["export_cpu_s"] = usage.cpu_us(1) / 1e6
        found["export_mib"] = (peak_memory_bytes(process) - before_bytes) / MIB
        with writing(cluster, leader):
            began_s = time.perf_counter()
            save(cluster, leader, file)
            found["loaded_s"] = time.perf_counter() - began_s
        found["elections"] = term(cluster) - first_term
    return found


def main() -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--store-mb", type=numbers, default=[100, 1_000])
    parser.add_argument("--value-bytes", type=int, default=1_024)
    options = parser.parse_args()
    if not GO_CLIENTS.exists() or shutil.which("etcdctl") is None:
        print(
            "without etcd's snapshots: install etcdctl and Go, and run tools/setup.sh bench", file=sys.stderr
        )
        return
    first: dict[str, float] = {}
    for store_mb in sorted(options.store_mb):
        with scratch(options.folder) as folder:
            found = measure(store_mb, options.value_bytes, folder)
        emit(store_mb=store_mb, **found)
        if found["elections"]:
            emit(error=f"an election during the export of {store_mb} MB")
        for name in LINEAR:
            if found[name] / store_mb > GROWTH_MAX * first.setdefault(name, found[name] / store_mb):
                emit(error=f"{name} grows faster than the size")


if __name__ == "__main__":
    main()
