"""Actions of an operator as kinds of faults.

A restored or recovered cluster has another history than the original. So the faults `restore` and `recover`
only make the data directory, and `new_cluster` starts a cluster from it after the run.
"""

import random
from functools import partial
from typing import Final

from ...errors import ConfigurationError, RaftError
from ...offline import rescue, restoring
from ...offline.backup import BackupWriter, open_backup
from ...offline.download import back_up
from ...trace.spec.rules import Violation, require
from ..checks.data_copy import DataCopy
from ..env.clock import EPOCH_NS, S
from ..env.disk import MemoryDisk
from ..env.sampling import pick
from ..world import PORT, Host, World
from .injector import Injector, Undo, node_fault, request

BACKUP: Final = "backup"
TIMEOUT_S: Final = 5.0
CONNECTS_S: Final = 60.0
CLOCKS_NS: Final = (EPOCH_NS, 1_796_200_000 * S)
"""The wall-clock times at which a simulated restore or recovery runs.

The first stands for a wrong clock. From the second, the new cluster computes how many log indexes it skips.
"""


@node_fault("restore")
def _restore(injector: Injector, host: Host, rng: random.Random) -> Undo | None:
    """A backup is taken and restored. The new cluster must have the same state, and accept the old node IDs."""
    if injector.copies is None:
        return None
    _ = injector.world.task(_back_up_and_restore(host, injector.copies, rng))
    return lambda: None


async def _back_up_and_restore(host: Host, copies: dict[str, DataCopy], rng: random.Random) -> None:
    world, folder, disk = host.world, MemoryDisk(), MemoryDisk()
    commit_index = max((each.raft.commit_index for each in world.hosts.values() if each.up), default=0)
    addresses = [host.address, *world.addresses.values()]
    try:
        await back_up(addresses, world.client_ports(rng), partial(BackupWriter, folder, BACKUP), TIMEOUT_S)
    except RaftError:
        return  # Other faults have prevented the backup.
    with open_backup(folder, BACKUP) as backup:
        details = backup.details
        why = f"gives a backup up to {details.index}, but {commit_index} was committed before"
        require(details.index >= commit_index, "Restored State", details.node_id, why)
        plan = restoring.plan(backup, host.id, world.addresses[host.id])
        restoring.restore(backup, plan, disk, rng, world.settings.segment_bytes, pick(rng, CLOCKS_NS))
    copies["restore"] = DataCopy(host.id, disk, details.index, details.term, rng.getrandbits(48))


@node_fault("recover")
def _recover(injector: Injector, host: Host, rng: random.Random) -> Undo | None:
    """A cluster is recovered from a copy of one disk. It must have the same state, and accept the old node IDs."""
    if injector.copies is None:
        return None
    disk = host._undamaged_copy()
    try:
        rescue.inspect(disk, rng)
    except ConfigurationError:
        # According to its disk, the node is not a member, so no cluster can be recovered from it.
        return None
    found = rescue.rescue(disk, rng, injector.world.settings.segment_bytes, pick(rng, CLOCKS_NS))
    copy = DataCopy(host.id, disk, found.last_index, found.last_term, rng.getrandbits(48))
    injector.copies["recover"] = copy
    return lambda: None


@node_fault("snapshot")
def _snapshot(injector: Injector, host: Host, rng: random.Random) -> Undo:
    """A node is asked to take a snapshot now, so that its snapshots differ from those of the others."""
    request(host, host.running.snapshot)
    return lambda: None


@node_fault("move", (500, 15_000))
def _move(injector: Injector, host: Host, rng: random.Random) -> Undo | None:
    """A node restarts at a new address, and later at its old one. The address that it has left is silent."""
    if injector.world.settings.transport != "tcp":
        return None
    if host.raft.cluster_id is None or host.raft.log.durable_index < host.raft.commit_index:
        # The node cannot move yet: until the ID of the cluster is on its disk, it needs its original list of addresses.
        return None

    def restart(port: int) -> None:
        host.move(port)
        if host.up:
            host.kill()
        injector.start(host)

    restart(host.address[1] + 1)
    return partial(restart, injector.world.addresses[host.id][1])


async def check_new_address(world: World, host: Host) -> None:
    """Check that a healthy cluster finds a member which stays at a new address. Raises Violation if not."""
    await host.stop()
    host.repair()
    host.move(PORT - 1)
    await world.sleep(TIMEOUT_S * host.chance.random())
    node = await host.start()
    try:
        await node.read_index(timeout_s=CONNECTS_S)
    except RaftError as error:
        raise Violation("New Address", host.id, f"does not serve requests: {error}") from error
