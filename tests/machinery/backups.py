"""Makes and restores backups for tests."""

import random
from collections.abc import Callable
from pathlib import Path

from support.waiting import HANG_S
from tests.machinery.nodes import QUICK
from totora import Address, NodeId
from totora.offline.backup import BackupContents, BackupWriter, Details, open_backup
from totora.offline.download import back_up
from totora.offline.restoring import plan, restore
from totora.raft.system.disk import RealDisk
from totora.raft.system.real import real_ports

NOW_NS = 1_800_000_000 * 10**9


async def copied(
    nodes: dict[NodeId, Address],
    folder: Path,
    begin: Callable[[Details], BackupWriter] | None = None,
    timeout_s: float = HANG_S / 2,
) -> BackupContents:
    disk = RealDisk(str(folder))
    usual = lambda details: BackupWriter(disk, "backup", details)  # noqa: E731
    return await back_up(list(nodes.values()), real_ports(None, None), begin or usual, timeout_s)


def restored(folder: Path, node_id: NodeId, address: Address, name: str = "", now_ns: int = NOW_NS) -> Path:
    """Restore the backup, and return the data directory of the new cluster."""
    data = folder / (name or f"restored-{node_id}")
    with open_backup(RealDisk(str(folder), read_only=True), "backup") as backup:
        wanted = plan(backup, node_id, address)
        restore(backup, wanted, RealDisk(str(data)), random.Random(1), QUICK.segment_bytes, now_ns)
    return data
