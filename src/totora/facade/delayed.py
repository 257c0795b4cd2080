"""`Delayed`: keeps commands in call order while one of them waits to learn the cluster's version."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from ..errors import Overloaded, RaftError, Unavailable
from ..raft.api.backend import Backend

DELAYED_BYTES_MAX: Final = 64 << 20
OVERHEAD_BYTES: Final = 1_024
"""The bytes that each queued command counts towards `DELAYED_BYTES_MAX`, in addition to its own size."""


class Delayed:
    """A queue of commands that wait, in order, while one of them asks the cluster which version is in force.

    While `queue` is not empty, every command must be added to it, or it would overtake earlier ones.
    """

    def __init__(self, backend: Callable[[], Backend]) -> None:
        self._backend: Final = backend
        self.queue: deque[tuple[asyncio.Future[Any] | None, Callable[[], None]]] = deque()
        self._size_bytes = 0

    def add(
        self,
        send: Callable[[float], None],
        fail: Callable[[RaftError], None],
        size_bytes: int,
        timeout_s: float | None,
        after: asyncio.Future[Any] | None = None,
    ) -> None:
        """Queue a command: call `send` with its remaining time once the earlier commands are sent.

        Raises Overloaded if the queue is full.

        fail: gets the error of `send`, or Unavailable after the timeout.
        after: also wait for this answer. For the first command, it must have the same timeout.
        """
        if self._size_bytes >= DELAYED_BYTES_MAX:
            raise Overloaded(DELAYED_BYTES_MAX, "bytes of requests")
        clock, deadline_ns = self._backend().clock, self._backend().deadline_ns(timeout_s)
        has_expired = False

        def expire() -> None:
            nonlocal has_expired
            has_expired = True
            fail(Unavailable("an earlier command still waits for an answer of the cluster"))

        def start() -> None:
            self._size_bytes -= size_bytes + OVERHEAD_BYTES
            if timer is not None:
                timer.cancel()
            try:
                if not has_expired:
                    send((deadline_ns - clock.now_ns()) / 1e9)
            except RaftError as error:
                fail(error)

        timer = clock.call_at(deadline_ns, expire) if self.queue else None
        self._size_bytes += size_bytes + OVERHEAD_BYTES
        self.queue.append((after, start))
        if after is not None:
            after.add_done_callback(self._send_ready)

    def _send_ready(self, _: object = None) -> None:
        # Empty the queue while a command is sent, so that it does not queue behind later commands. If it is delayed
        # again, it stays the first.
        rest, self.queue = self.queue, deque()
        try:
            while rest and not self.queue and ((after := rest[0][0]) is None or after.done()):
                rest.popleft()[1]()
        except Exception:  # An error in a user's callback must not block the other commands.
            asyncio.get_running_loop().call_soon(self._send_ready)
            raise
        finally:
            rest.extendleft(reversed(self.queue))
            self.queue = rest
