"""What a simulated disk would keep in a power failure."""

from totora.sim.env.disk import Inode, MemoryDisk


def durable_copy(disk: MemoryDisk) -> MemoryDisk:
    """Return a disk with the data that a power failure would leave if all unsynced data were lost."""
    copy = MemoryDisk(disk.path)
    for name, inode in disk.durable_names.items():
        copy.names[name] = Inode(bytearray(inode.durable), bytearray(inode.durable))
    copy.durable_names = dict(copy.names)
    return copy
