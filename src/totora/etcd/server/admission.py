"""`Admission`: starts requests in order, so that their total size stays within a limit."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from ...errors import Overloaded

__all__ = ["Admission"]

WAITING_MAX: Final = 65_536


class Admission:
    """A semaphore that counts bytes. A request that is larger than the limit runs alone."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._used_bytes = 0
        self._waiting: OrderedDict[Callable[[], None], int] = OrderedDict()

    def try_acquire(self, size_bytes: int) -> bool:
        """Take bytes if they are free, and no request waits."""
        return not self._waiting and self._take(size_bytes)

    def wait(self, size_bytes: int, start: Callable[[], None]) -> None:
        """After `try_acquire` has failed: call `start` when the bytes are taken. Raises Overloaded."""
        if len(self._waiting) >= WAITING_MAX:
            raise Overloaded(WAITING_MAX, "requests")
        self._waiting[start] = size_bytes

    def cancel(self, start: Callable[[], None]) -> None:
        """Forget a request if it still waits."""
        self._waiting.pop(start, None)

    def release(self, size_bytes: int) -> None:
        """Return bytes, and start the requests that fit now."""
        self._used_bytes -= size_bytes
        while self._waiting and self._take(next(iter(self._waiting.values()))):
            start, _ = self._waiting.popitem(last=False)
            start()

    def _take(self, size_bytes: int) -> bool:
        if self._used_bytes and self._used_bytes + size_bytes > self._max_bytes:
            return False
        self._used_bytes += size_bytes
        return True
