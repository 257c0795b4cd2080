"""Test clusters that take snapshots."""

from totora.config import Settings

from .cluster import Cluster

STEP_BYTES = 1_000
PAYLOAD = b"x" * 400
"""Two or three of these payloads cross a snapshot mark."""


def cluster(*, snapshot_s: float | None = None, size: int = 3) -> Cluster:
    """Return a cluster that server 1 leads and in which all servers take snapshots."""
    settings = Settings(snapshot_bytes=STEP_BYTES, snapshot_s=snapshot_s)
    c = Cluster(size, settings=settings, is_founded=True)
    c.elect(1)
    c.deliver()
    return c


def fill(c: Cluster, times: int = 3) -> None:
    for _ in range(times):
        c.propose(1, PAYLOAD)
        c.deliver()
    c.advance(c.settings.heartbeat_s * 1_000)


def left_behind(snapshots: int = 2) -> Cluster:
    """Return a cluster in which server 3 was disconnected while the leader took two snapshots.

    Server 3 lacks compacted entries.
    """
    c = cluster()
    c.crash(3)
    for _ in range(snapshots):
        fill(c)
        c.take_snapshot(1)
    c.drop()
    c.restart(3)
    return c
