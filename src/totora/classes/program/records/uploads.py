"""`Uploads`: the chunks of imports that exceed an entry. Only the leader keeps them, and nothing here is replicated.

A client sends a long value in several entries. Only the leader joins them, and the effects of the last one have the
whole record. So no snapshot has chunks, and the client sends them again to a new leader.
"""

from dataclasses import dataclass, field
from typing import Final

from ....errors import EntryTooLarge
from .exports import IDLE_NS

UPLOADS_MAX: Final = 4
UPLOADS_BYTES_MAX: Final = 2 << 30
"""The maximum size of all uploads together. It has room for the largest row and the one that it replaces."""


@dataclass
class _Upload:
    data: bytearray = field(default_factory=bytearray)
    idle_since_ns: int | None = None


class Uploads(dict[bytes, _Upload]):
    """The unfinished uploads by the random IDs that their clients chose, the least recently used first.

    `expire` may run in another thread.
    """

    def add(self, id: bytes, offset: int, piece: bytes) -> bytearray | None:
        """Add a chunk to an upload, and return all its bytes so far.

        A chunk may come twice. Returns None if an earlier chunk is missing, as after a change of the leader.
        """
        data = self.pop(id, _Upload()).data
        if not 0 <= offset <= len(data):
            return None
        for other in list(self)[: 1 - UPLOADS_MAX]:
            self.pop(other, None)
        size_bytes = offset + len(piece) + sum(len(each.data) for each in list(self.values()))
        if size_bytes > UPLOADS_BYTES_MAX:
            raise EntryTooLarge(size_bytes, UPLOADS_BYTES_MAX, "what imports have sent in pieces")
        data[offset:] = piece
        self[id] = _Upload(data)
        return data

    def joined(self, id: bytes, offset: int, piece: bytes, is_last: bool) -> bytearray | None:
        """Add a chunk to an upload.

        With the last chunk, end the upload and return all its bytes. Until then, the result is empty. It is None if an
        earlier chunk is missing.
        """
        whole = self.add(id, offset, piece)
        if whole is not None and not is_last:
            return bytearray()
        self.pop(id, None)
        return whole

    def expire(self, age_ns: int) -> None:
        for id, upload in self.copy().items():
            if upload.idle_since_ns is None:
                upload.idle_since_ns = age_ns
            elif age_ns - upload.idle_since_ns > IDLE_NS:
                self.pop(id, None)
