"""The metrics of the store, under the names that etcd's dashboards and alerts use."""

from __future__ import annotations

import mmap
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from ...aio.node import Node
from ...aio.server.metrics import Metric, Sample
from ..store import Store
from .readiness import leader_of
from .watches import Watches

__all__ = ["process_metrics", "store_metrics"]


def store_metrics(
    node: Node[Any, Any, Any, Any], store: Store, watches: Watches, quota_bytes: int
) -> Iterator[Metric]:
    """The metrics of this member now. Raises NodeStopped."""
    status = node.status()
    # Some gauges end in `_total`, as in etcd.
    for name, meaning, value in (
        ("etcd_server_has_leader", "Whether the member knows a leader.", leader_of(status) is not None),
        ("etcd_server_is_leader", "Whether the member is the leader.", status.role == "leader"),
        ("etcd_server_is_learner", "Whether the member is a learner.", status.member == "learner"),
        ("etcd_server_proposals_committed_total", "The last committed entry.", status.commit_index),
        ("etcd_server_proposals_applied_total", "The last applied entry.", status.applied_index),
        ("etcd_server_quota_backend_bytes", "The maximum size of the store.", quota_bytes),
        ("etcd_mvcc_db_total_size_in_bytes", "The size of the store, with its history.", store.size_bytes),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", "The size in use, which is all of it.", store.size_bytes),
        ("etcd_debugging_mvcc_keys_total", "Existing keys.", len(store.live)),
        ("etcd_debugging_mvcc_current_revision", "The current revision.", store.revision),
        ("etcd_debugging_mvcc_compact_revision", "The last compaction.", max(store.compacted, 0)),
        ("etcd_debugging_mvcc_watcher_total", "Watches on this member.", watches.count),
        ("totora_etcd_leases", "Existing leases.", len(store.granted)),
    ):
        yield Metric(name, "gauge", meaning, (Sample(value),))
    expired = Sample(store.expired, suffix="_total")
    yield Metric(
        "etcd_debugging_server_lease_expired", "counter", "Leases that were not renewed.", (expired,)
    )


def process_metrics() -> Iterator[Metric]:
    """Processor time, and on Linux the memory, which `etcdctl check datascale` reads."""
    used = Sample(time.process_time(), suffix="_total")
    yield Metric("process_cpu_seconds", "counter", "Processor time of the process.", (used,))
    with suppress(OSError):
        resident = Sample(int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE)
        yield Metric("process_resident_memory_bytes", "gauge", "Resident memory of the process.", (resident,))
