"""`Backlog`: data of responses that waits for a client."""

from collections import deque
from typing import Final

from .buffers import Account

PART_BYTES: Final = 64
"""The memory that each part of a `Backlog` needs beyond its data."""


class Backlog:
    """A queue of bytes.

    A part counts towards the connection's memory (`Account`) until all of it is taken, because only then it is freed.

    size_bytes: how much is left.
    """

    def __init__(self, account: Account) -> None:
        self._account = account
        self._parts: deque[bytes] = deque()
        self._offset = self.size_bytes = 0

    def __bool__(self) -> bool:
        return bool(self._parts)

    def add(self, data: bytes) -> None:
        """Append data, without a copy."""
        self._parts.append(data)
        self.size_bytes += len(data)
        self._account.add_responses(self._cost(data))

    def take(self, max_bytes: int) -> memoryview:
        """Remove some data from the beginning."""
        data = memoryview(self._parts[0])[self._offset : self._offset + max_bytes]
        self._offset += len(data)
        self.size_bytes -= len(data)
        self._account.read_bytes += len(data)
        if self._offset == len(self._parts[0]):
            self._offset = 0
            self._account.add_responses(-self._cost(self._parts.popleft()))
        return data

    def clear(self) -> None:
        """Remove everything."""
        self._account.add_responses(-sum(map(self._cost, self._parts)))
        self._parts.clear()
        self._offset = self.size_bytes = 0

    def _cost(self, data: bytes) -> int:
        return self._account.buffers.cost(len(data) + PART_BYTES)
