"""Steps of scenarios in which a `World` runs several releases of a program."""

from unittest.mock import patch

from totora import Client
from totora.machines import Objects
from totora.offline.backup import BackupWriter, open_backup
from totora.offline.download import back_up
from totora.offline.restoring import plan, restore
from totora.raft.core import versions
from totora.rules import RULES
from totora.sim.env.disk import MemoryDisk
from totora.sim.world import Gate


def later_release():
    """Let the nodes that start within this block know one more feature level, as those of the next release may."""
    return patch.object(versions, "RULES", RULES + 1)


async def deploy(world, kind, *ids, program):
    world.machine = lambda: Objects(program(kind))
    for id in ids:
        if world.hosts[id].up:
            await world.hosts[id].stop()
        await world.hosts[id].start()
        await world.sleep(3)


def client(world, objects, *ids):
    nodes = {id: world.addresses[id] for id in ids or world.nodes}
    return Client(nodes, objects=objects, ports=lambda: world.hosts[1]._ports(Gate()))


async def back_up_and_restore(world):
    folder, disk, ports = MemoryDisk(), MemoryDisk(), world.hosts[1]._ports(Gate())
    await back_up([world.addresses[1]], ports, lambda it: BackupWriter(folder, "backup", it), 30)
    await world.stop_all()
    with open_backup(folder, "backup") as backup:
        restore(backup, plan(backup, 1), disk, world.fork(), world.settings.segment_bytes, 10**18)
    world.hosts[1].disk = disk


def logged(world, name):
    return [fields for _, _, event, fields in world.log if event == name]
