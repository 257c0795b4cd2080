"""`Flusher`: decides when the requests that a node has collected go to the engine.

A round of heartbeats for reads, a write of the log and a change of thread each cost more than a small request. So a busy node
first takes the requests that have arrived while it handled the previous ones, and all of them share those steps.
"""

from collections.abc import Callable
from typing import Final
from weakref import ref

from ....ports import Clock
from ..reading import RangeReads

COLLECT_NS_MAX: Final = 5_000_000
"""The longest time for which a busy node collects requests over several iterations of the event loop."""


class Flusher:
    """Collects requests, and passes them to the engine after the first event-loop iteration in which no further client
    has sent one.

    It sets no timer, so no request waits while the node is idle. A single client groups its requests itself, so it causes no
    further iteration.
    """

    def __init__(self, clock: Clock, reads: RangeReads, flush: Callable[[], None]) -> None:
        self._clock, self._reads, self._flush = clock, reads, flush
        self._last_client: Callable[[], object] = lambda: None
        """The client of the latest request.

        The reference is weak, so that the buffers of a closed connection are freed.
        """
        self._is_scheduled = self._expects_more = False
        self._until_ns = 0

    def flush_soon(self) -> None:
        """Pass the collected requests to the engine after this iteration of the event loop.

        A request group of this process cannot stay open for longer, because its requests share one deadline.
        """
        self._until_ns = 0
        if not self._is_scheduled:
            self._is_scheduled, self._expects_more = True, False
            self._clock.call_soon(self._end_iteration)

    def collect(self) -> None:
        """Schedule a flush for a request that may wait for the requests of further clients."""
        if not self._is_scheduled:
            self._is_scheduled, self._expects_more = True, False
            self._until_ns = self._clock.now_ns() + COLLECT_NS_MAX
            self._clock.call_soon(self._end_iteration)

    def came_from(self, client: object) -> None:
        """Record the client of the request that was just collected.

        A change of the client makes the flush wait for more.
        """
        if client is not self._last_client():
            self._last_client, self._expects_more = ref(client), True

    def _end_iteration(self) -> None:
        if self._expects_more and self._clock.now_ns() < self._until_ns:
            self._expects_more = False
            self._clock.call_soon(self._end_iteration)
            return
        if self._reads.opened:
            self._reads.hand_over()
        self._is_scheduled = False
        if self._reads.opened:
            # A stale read can be answered at once, and its callback has then opened another group.
            self.flush_soon()
        self._flush()
