"""The metrics of a member and of its process, under the names that etcd's dashboards and alerts use."""

import mmap
import os
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from ...facade.node import Node
from ...raft.node.health.metrics import Metric, Sample, counter, gauge
from ...types import NodeStatus
from ..store import Store
from .cluster import VERSION, reported_size
from .readiness import leader_of
from .watching.watches import Watches

_RENAMED: Final = {
    "totora_leaders_found": "etcd_server_leader_changes_seen",
    "totora_write_duration_seconds": "etcd_disk_wal_fsync_duration_seconds",
}

_BY_PEER: Final = {
    "totora_peer_received_bytes": ("etcd_network_peer_received_bytes", "From"),
    "totora_peer_sent_bytes": ("etcd_network_peer_sent_bytes", "To"),
    "totora_peer_dropped_messages": ("etcd_network_peer_sent_failures", "To"),
}
"""For each of totora's metrics about peers, etcd's names for the metric and for the label of the peer."""


def member_metrics(
    node: Node[Any, Any, Any, Any], store: Store, watches: Watches, quota_bytes: int, of_node: list[Metric]
) -> Iterator[Metric]:
    """Yield the current metrics of this member under etcd's names. Raises NodeStopped if the node is not running.

    of_node: the node's metrics under totora's names.
    """
    status, by_name = node.status(), {metric.name: metric for metric in of_node}
    yield from _server(status, by_name)
    yield from _peers(status, by_name)
    yield from _store(store, watches, quota_bytes)


def _server(status: NodeStatus, of_node: Mapping[str, Metric]) -> Iterator[Metric]:
    def total(name: str, label: str, value: str) -> float:
        return sum(sample.value for sample in of_node[name].samples if sample.labels[label] == value)

    for name, meaning, labels in (
        ("etcd_server_id", "The ID of the member.", {"server_id": f"{status.id:x}"}),
        ("etcd_server_version", "The release of etcd that it behaves like.", {"server_version": VERSION}),
    ):
        yield Metric(name, "gauge", meaning, (Sample(1, labels),))
    yield gauge("etcd_server_has_leader", "Whether the member knows a leader.", leader_of(status) is not None)
    yield gauge("etcd_server_is_leader", "Whether the member is the leader.", status.role == "leader")
    yield gauge("etcd_server_is_learner", "Whether the member is a learner.", status.member == "learner")
    # Some gauges end in `_total`, as in etcd.
    yield gauge("etcd_server_proposals_committed_total", "The last committed entry.", status.commit_index)
    yield gauge("etcd_server_proposals_applied_total", "The last applied entry.", status.applied_index)
    pending = total("totora_queue_length", "queue", "writes")
    yield gauge("etcd_server_proposals_pending", "Writes that wait for their commit.", pending)
    writes, reads = (total("totora_failed_requests", "request", kind) for kind in ("write", "read"))
    yield counter("etcd_server_proposals_failed", "Writes whose commit was not confirmed.", writes)
    yield counter("etcd_server_read_indexes_failed", "Reads that no leader confirmed.", reads)
    for name, in_etcd in _RENAMED.items():
        yield of_node[name]._replace(name=in_etcd)


def _peers(status: NodeStatus, of_node: Mapping[str, Metric]) -> Iterator[Metric]:
    """Yield the metrics about the other members, with their IDs in hexadecimal as in etcd."""
    active = (
        Sample(peer.linked, {"Local": f"{status.id:x}", "Remote": f"{peer.id:x}"}) for peer in status.peers
    )
    yield Metric("etcd_network_active_peers", "gauge", "Whether a member is connected.", tuple(active))
    for name, (in_etcd, label) in _BY_PEER.items():
        metric = of_node[name]
        samples = (each._replace(labels={label: f"{int(each.labels['peer']):x}"}) for each in metric.samples)
        yield metric._replace(name=in_etcd, samples=tuple(samples))


def _store(store: Store, watches: Watches, quota_bytes: int) -> Iterator[Metric]:
    size_bytes = reported_size(store.size_bytes)
    for name, meaning, value in (
        ("etcd_server_quota_backend_bytes", "The maximum size of the store.", quota_bytes),
        ("etcd_mvcc_db_total_size_in_bytes", "The size of the store, with its history.", size_bytes),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", "The size in use, which is all of it.", size_bytes),
        ("etcd_debugging_mvcc_keys_total", "Existing keys.", len(store.live)),
        ("etcd_debugging_mvcc_current_revision", "The current revision.", store.revision),
        ("etcd_debugging_mvcc_compact_revision", "The last compaction.", max(store.compacted, 0)),
        ("etcd_debugging_mvcc_watcher_total", "Watches on this member.", watches.count),
        ("totora_etcd_leases", "Existing leases.", len(store.granted)),
    ):
        yield gauge(name, meaning, value)
    yield counter("etcd_debugging_server_lease_expired", "Leases that were not renewed.", store.expired)


def process_metrics() -> Iterator[Metric]:
    """Yield the metrics of this process: processor time, and on Linux also memory, file descriptors and the time of the
    start.
    """
    yield counter("process_cpu_seconds", "Processor time of the process.", time.process_time())
    if sys.platform != "linux":
        return
    # Omit these metrics if /proc is hidden, or if no file descriptor is free to read it.
    with suppress(OSError):
        virtual, resident = (int(n) * mmap.PAGESIZE for n in Path("/proc/self/statm").read_text().split()[:2])
        yield gauge("process_virtual_memory_bytes", "Virtual memory of the process.", virtual)
        yield gauge("process_resident_memory_bytes", "Resident memory of the process.", resident)
        yield gauge("process_max_fds", "The limit for file descriptors.", os.sysconf("SC_OPEN_MAX"))
        yield gauge("process_open_fds", "Open file descriptors.", len(os.listdir("/proc/self/fd")))
        start_s = _start_time_s(os.sysconf("SC_CLK_TCK"))
        yield gauge("process_start_time_seconds", "The start of the process, since 1970.", start_s)


def _start_time_s(ticks_per_s: int) -> float:
    """Return the Unix time at which this process started, on Linux.

    That is the time of the boot plus field 22 of /proc/self/stat (see proc(5)). Fields are counted from the end of
    field 2, the name, because that can contain anything.
    """
    boot_s = int(Path("/proc/stat").read_bytes().partition(b"\nbtime ")[2].split()[0])
    ticks = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[22 - 3])
    return boot_s + ticks / ticks_per_s
