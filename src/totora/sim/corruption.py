"""`Corruption`: overwrites synced data of a node, and can restore it."""

import random
from dataclasses import dataclass

from ..errors import StorageError
from ..raft.storage.identity import read_identity
from ..raft.storage.recovery import valid_records
from ..raft.storage.segment import FIRST_RECORD, read_header
from .env.disk import MemoryDisk
from .env.sampling import between


@dataclass(slots=True, frozen=True)
class _Damage:
    """Bytes that were overwritten.

    header: the first block of the file at that time. If it is different now, the file has other content.
    stays: whether the damage outlasts the end of the faults, and is repaired only if the node cannot start.
    """

    name: str
    header: bytes
    offset: int
    before: bytes
    after: bytes
    stays: bool


class Corruption:
    """The damage to the files of one host."""

    def __init__(self) -> None:
        self.damages: list[_Damage] = []

    def add(self, disk: MemoryDisk, name: str, rng: random.Random, size_bytes: int, *, stays: bool) -> bool:
        """Damage `size_bytes` bytes at a random offset in the synced part of a file.

        A single byte gets one bit flipped. Returns False if the synced part is too small.
        """
        end = synced_size(disk, name)
        if end < size_bytes:
            return False
        offset = between(rng, 0, end - size_bytes + 1)
        inode = disk.names[name]
        before = bytes(inode.data[offset : offset + size_bytes])
        after = bytes([before[0] ^ 1 << between(rng, 0, 8)]) if size_bytes == 1 else rng.randbytes(size_bytes)
        inode.overwrite(offset, after)
        self.damages.append(_Damage(name, bytes(inode.data[:FIRST_RECORD]), offset, before, after, stays))
        return True

    def undo(self, disk: MemoryDisk) -> None:
        """Restore the damaged bytes on the disk or on a copy, unless they were written since."""
        for damage in reversed(self.damages):
            inode = disk.names.get(damage.name)
            end = damage.offset + len(damage.after)
            if inode is None or bytes(inode.data[damage.offset : end]) != damage.after:
                continue
            if damage.offset < FIRST_RECORD or bytes(inode.data[:FIRST_RECORD]) == damage.header:
                inode.overwrite(damage.offset, damage.before)


def synced_size(disk: MemoryDisk, name: str) -> int:
    """Return the number of bytes at the start of a file that are known to be synced.

    For the newest log segment, this is the size that its records confirm. Any other file counts as fully synced.
    """
    data = bytes(disk.names[name].data)
    if name.endswith(".snapshot") or name != max(other for other in disk.names if other.endswith(".log")):
        return len(data)
    copy = disk.copy()
    file = copy.open(name)
    identity = read_identity(copy)
    try:
        header = read_header(copy, name, file, bytes.fromhex(identity.store_id))
    except StorageError:
        # An earlier fault has damaged the header of the segment, so its records cannot be read.
        return 0
    records, _ = valid_records(data[FIRST_RECORD:], header)
    return max((record.synced for record, _ in records), default=0)
