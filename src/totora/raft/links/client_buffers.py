"""`ClientBuffers`: limits the memory for incomplete requests and unread responses of all clients of a node."""

from collections.abc import Callable
from typing import Final

from ...ports import Clock
from .streams import Accepted

CLIENT_BYTES_MAX: Final = 64 << 20
"""The limit for the buffered bytes of all clients of a node together.

Beyond it, clients are disconnected. They reconnect and send their requests again.
"""

COUNT_EVERY_BYTES: Final = 4 << 20
"""The traffic after which the buffers of all clients are summed again. Doing that for each message would be slow."""

SMALL_BYTES: Final = 64 << 10
"""The buffer size up to which a client is never disconnected to free memory."""

SLOW_NS: Final = 2_000_000_000


class ClientBuffers:
    """Disconnects clients of a node when their buffers together exceed `CLIENT_BYTES_MAX`.

    evicted: called before a client is disconnected.
    """

    def __init__(self, clock: Clock, evicted: Callable[[Accepted], None]) -> None:
        self._clock, self._evicted = clock, evicted
        self._clients: dict[Accepted, None] = {}
        self._large_since_ns: dict[Accepted, int] = {}
        self._traffic_bytes = 0

    def add(self, client: Accepted) -> None:
        """Begin to count the buffers of a client that has connected."""
        self._clients[client] = None
        client.on_traffic = self._count

    def remove(self, client: Accepted) -> None:
        """Stop counting the buffers of a client that has gone."""
        self._clients.pop(client, None)
        self._large_since_ns.pop(client, None)

    def _count(self, size_bytes: int) -> None:
        self._traffic_bytes += size_bytes
        if self._traffic_bytes >= COUNT_EVERY_BYTES:
            self._traffic_bytes = 0
            self._enforce(self._clock.now_ns())

    def _enforce(self, now_ns: int) -> None:
        sizes = {client: client.buffered_bytes for client in self._clients if not client.closed}
        since = self._large_since_ns = {
            client: self._large_since_ns.get(client, now_ns)
            for client in sizes
            if sizes[client] > SMALL_BYTES
        }
        excess = sum(sizes.values()) - CLIENT_BYTES_MAX
        # Disconnect slow clients first, then those whose buffers grew last, so that the first clients of a burst
        # finish.
        for client in sorted(since, key=lambda each: (now_ns - since[each] < SLOW_NS, -since[each])):
            if excess <= 0:
                return
            excess -= sizes[client]
            self._evicted(client)
            client.abort()
