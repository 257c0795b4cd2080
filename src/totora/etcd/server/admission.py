"""`Admission`: starts requests so that their total size stays within a limit, and their responses find room."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Final

from ...errors import Overloaded
from ...http.buffers import Account

WAITING_MAX: Final = 65_536


class Admission:
    """A semaphore that counts bytes. A request that is larger than the limit runs alone.

    Clients take turns, and the requests of each start in order. A client is skipped while it has no room for a
    response of `response_bytes`. The client None is this process, which always has room.
    """

    def __init__(self, max_bytes: int, response_bytes: int) -> None:
        self._max_bytes, self._response_bytes = max_bytes, response_bytes
        self._used_bytes = self._waiting = 0
        self._queues: dict[Account | None, OrderedDict[Callable[[], None], int]] = {}
        self._turns: OrderedDict[Account | None, None] = OrderedDict()
        """The clients whose waiting requests are started in turn. Those without room for a response are left out."""

    def try_acquire(self, client: Account | None, size_bytes: int) -> bool:
        """Reserve memory for a request if it need not wait, and return whether the memory was reserved."""
        if self._turns or client in self._queues:
            return False
        return (client is None or client.has_room(self._response_bytes)) and self._take(size_bytes)

    def wait(self, client: Account | None, size_bytes: int, start: Callable[[], None]) -> None:
        """Queue a request for which `try_acquire` has failed, and call `start` once its bytes are reserved.

        Raises Overloaded if too many requests wait.
        """
        if self._waiting >= WAITING_MAX:
            raise Overloaded(WAITING_MAX, "requests")
        if client not in self._queues:
            self._queues[client] = OrderedDict()
            self._add_turn(client)
        self._queues[client][start] = size_bytes
        self._waiting += 1

    def cancel(self, client: Account | None, start: Callable[[], None]) -> None:
        """Forget a request if it still waits."""
        if start in self._queues.get(client, ()):
            del self._queues[client][start]
            self._waiting -= 1

    def release(self, size_bytes: int) -> None:
        """Release reserved memory, and start the waiting requests that now fit."""
        self._used_bytes -= size_bytes
        while self._turns and self._take_turn(next(iter(self._turns))):
            pass

    def _add_turn(self, client: Account | None) -> None:
        self._turns[client] = None
        asyncio.get_running_loop().call_soon(self.release, 0)

    def _take_turn(self, client: Account | None) -> bool:
        """Start the first request of a client, or skip the client. Returns False if the request does not fit yet."""
        queue = self._queues[client]
        if not queue:
            del self._turns[client], self._queues[client]
        elif client is not None and not client.has_room(self._response_bytes):
            del self._turns[client]
            client.wait(partial(self._add_turn, client))
        elif self._take(next(iter(queue.values()))):
            start, _ = queue.popitem(last=False)
            self._waiting -= 1
            self._turns.move_to_end(client)
            start()
        else:
            return False
        return True

    def _take(self, size_bytes: int) -> bool:
        if self._used_bytes and self._used_bytes + size_bytes > self._max_bytes:
            return False
        self._used_bytes += size_bytes
        return True
