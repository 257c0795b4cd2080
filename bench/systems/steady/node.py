"""The process of one node. It answers each line of its input with a `Sample`."""

import asyncio
import gc
import json
import os
import ssl
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from bench.harness.usage import memory_bytes
from bench.systems.steady.states import InMemory, InSqlite, Order
from totora import Node, Settings, tls_contexts
from totora.raft.system.loops import new_event_loop


class Sample(NamedTuple):
    """The progress of one node, and what it uses.

    collection_ms: the processor time of the longest garbage collection since the last sample.
    processor_s: the processor time since the node has started.
    """

    term: int
    first_index: int
    snapshot_index: int
    collection_ms: float
    memory_mib: float
    descriptors: int
    disk_mib: float
    processor_s: float = 0.0


class _Collections:
    def __init__(self) -> None:
        self._began_s = self._longest_s = 0.0
        gc.callbacks.append(self._note)

    def _note(self, phase: str, _: object) -> None:
        now_s = time.thread_time()
        if phase == "stop":
            self._longest_s = max(self._longest_s, now_s - self._began_s)
        self._began_s = now_s

    def take_longest_ms(self) -> float:
        longest_s, self._longest_s = self._longest_s, 0.0
        return longest_s * 1e3


def contexts_of(folder: Path, name: str) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    certificates = folder / "certificates"
    return tls_contexts(certificates / f"{name}.pem", certificates / f"{name}.key", certificates / "ca.pem")


def _resources(data_dir: Path) -> tuple[float, int, float]:
    disk_bytes = 0
    for folder, _, names in os.walk(data_dir):
        for name in names:
            with suppress(FileNotFoundError):  # The node has just removed it.
                disk_bytes += Path(folder, name).stat().st_blocks * 512
    return memory_bytes(os.getpid()) / (1 << 20), len(os.listdir("/proc/self/fd")), disk_bytes / (1 << 20)


async def serve(setup: dict[str, Any]) -> None:
    id, folder, snapshot_bytes = setup["id"], Path(setup["folder"]), setup["snapshot_mib"] << 20
    states: dict[str, dict[str, Any]] = {
        "log": {"entry_type": Order},
        "memory": {"machine": InMemory()},
        "sqlite": {"machine": InSqlite()},
    }
    node: Node[Any] = Node(
        id,
        setup["nodes"],
        data_dir=folder / str(id),
        tls=contexts_of(folder, f"node-{id}"),
        settings=Settings(snapshot_bytes=snapshot_bytes, segment_bytes=snapshot_bytes // 2),
        **states[setup["kind"]],
    )
    collections = _Collections()
    async with node:
        while await asyncio.to_thread(sys.stdin.readline):
            resources = await asyncio.to_thread(_resources, folder / str(id))
            status = node.status()
            indexes = status.term, status.first_index, status.snapshot_index
            sample = Sample(*indexes, collections.take_longest_ms(), *resources, time.process_time())
            print(json.dumps(sample._asdict()), flush=True)


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=lambda: new_event_loop(use_uvloop=True)) as runner:
        runner.run(serve(json.loads(sys.argv[1])))
