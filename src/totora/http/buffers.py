"""`Buffers`: limits the memory for the requests and responses of all connections of a server.

Large requests and responses wait while memory is scarce. A client that makes others wait must keep sending or
reading, or it is disconnected. Small ones never wait: beyond a higher limit, the connection with most of them ends.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from operator import attrgetter
from typing import Final, Protocol

__all__ = ["BUFFER_BYTES", "STALL_CHECK_S", "Account", "Buffers", "Upload"]

BUFFER_BYTES: Final = 32 << 20
"""The default size of large requests, and of unread responses, from which further ones wait."""

UPLOAD_BYTES: Final = 2 << 20
"""The assumed size of a large request."""

STALL_CHECK_S: Final = 0.5
STALL_CHECKS_MAX: Final = 5
SENT_BYTES_MIN: Final = 64 << 10
READ_BYTES_MIN: Final = 1 << 20
"""While others wait, a client must send or read this much within this many checks. Checks are counted instead of
time, so that a pause of this process is not blamed on clients.
"""

UPLOAD_CHECKS_MAX: Final = 120
"""The same for a large request while nobody waits."""


class Upload(Protocol):
    """A request with a large body."""

    account: Account
    body_bytes: int
    is_received: bool

    def resume(self) -> None:
        """Let the client send the rest."""
        ...


class _Progress:
    """Counts the checks since a number of bytes has changed enough."""

    def __init__(self, step_bytes: int) -> None:
        self._step_bytes = step_bytes
        self._bytes = self.checks = 0

    def check(self, now_bytes: int) -> int:
        if abs(now_bytes - self._bytes) >= self._step_bytes:
            self._bytes, self.checks = now_bytes, 0
        self.checks += 1
        return self.checks


class Buffers:
    """The memory of one server.

    size_bytes: see BUFFER_BYTES.
    request_bytes, response_bytes: the sums of all accounts.
    """

    def __init__(self, size_bytes: int = BUFFER_BYTES) -> None:
        self.size_bytes: Final = size_bytes
        self.request_bytes = self.response_bytes = 0
        self.accounts: Final[set[Account]] = set()
        self._uploads: dict[Upload, _Progress] = {}
        self._queued: OrderedDict[Upload, None] = OrderedDict()
        self._waiting: dict[Callable[[], None], None] = {}

    # -- requests

    def add_requests(self, size_bytes: int) -> None:
        """Count memory for requests. The size is negative if it is freed."""
        self.request_bytes += size_bytes
        if size_bytes > 0 and self.request_bytes > 3 * self.size_bytes:
            max(self.accounts, key=attrgetter("request_bytes")).evict("it has too many open requests")

    def begin_upload(self, upload: Upload) -> None:
        """Call `upload.resume` as soon as there is memory for the whole request."""
        self._queued[upload] = None
        self._resume_uploads()

    def end_upload(self, upload: Upload) -> None:
        """The request is answered or cancelled."""
        self._queued.pop(upload, None)
        self._uploads.pop(upload, None)
        self._resume_uploads()

    def _resume_uploads(self) -> None:
        while self._queued and len(self._uploads) * UPLOAD_BYTES < self.size_bytes:
            upload, _ = self._queued.popitem(last=False)
            self._uploads[upload] = _Progress(SENT_BYTES_MIN)
            upload.resume()

    # -- responses

    @property
    def is_full(self) -> bool:
        """Whether large responses must wait."""
        return self.response_bytes >= self.size_bytes

    def cost(self, size_bytes: int) -> int:
        """How much a response counts. One of any size makes others wait, but does not end its connection."""
        return min(size_bytes, self.size_bytes)

    def add_responses(self, size_bytes: int) -> None:
        """Count memory for responses. The size is negative if it is freed."""
        self.response_bytes += size_bytes
        if size_bytes > 0 and self.response_bytes > 3 * self.size_bytes:
            max(self.accounts, key=attrgetter("response_bytes")).evict("it has too many unread responses")
        elif self._waiting and not self.is_full:
            waiting, self._waiting = self._waiting, {}
            for drained in waiting:
                drained()

    def wait(self, drained: Callable[[], None]) -> None:
        """Call a function once when `is_full` becomes false. It must not write at once."""
        self._waiting[drained] = None

    def cancel(self, drained: Callable[[], None]) -> None:
        """Undo `wait`."""
        self._waiting.pop(drained, None)

    # -- slow clients

    def check(self) -> None:
        """Disconnect the clients that keep others waiting. Call it every STALL_CHECK_S."""
        checks_max = STALL_CHECKS_MAX if self._queued else UPLOAD_CHECKS_MAX
        for upload, progress in list(self._uploads.items()):
            if progress.check(upload.body_bytes) <= checks_max:
                continue
            if not upload.is_received:
                upload.account.evict("it sends a request too slowly")
            elif progress.checks > 4 * STALL_CHECKS_MAX:
                self.end_upload(upload)  # It may wait for ever, for example for a lock.
        if self._waiting:
            for account in [each for each in self.accounts if each.response_bytes]:
                account.check_reading()


class Account:
    """The memory of one connection.

    disconnect: closes the connection soon. Takes the reason.
    read_bytes: how much data the client has read that had to wait for it.
    """

    def __init__(self, buffers: Buffers, disconnect: Callable[[str], None]) -> None:
        self.buffers: Final = buffers
        self._disconnect = disconnect
        self.request_bytes = self.response_bytes = self.read_bytes = 0
        self.is_closed = False
        self._reading = _Progress(READ_BYTES_MIN)
        buffers.accounts.add(self)

    def add_requests(self, size_bytes: int) -> None:
        """See `Buffers.add_requests`."""
        if not self.is_closed:
            self.request_bytes += size_bytes
            self.buffers.add_requests(size_bytes)

    def add_responses(self, size_bytes: int) -> None:
        """See `Buffers.add_responses`."""
        if not self.is_closed:
            if not self.response_bytes:
                self._reading.checks = 0
            self.response_bytes += size_bytes
            self.buffers.add_responses(size_bytes)

    def check_reading(self) -> None:
        """Disconnect the client if it has read too little since the last calls."""
        if self._reading.check(self.read_bytes) > STALL_CHECKS_MAX:
            self.evict("it reads responses too slowly")

    def evict(self, reason: str) -> None:
        """Disconnect the client."""
        if not self.is_closed:
            self.close()
            self._disconnect(reason)

    def close(self) -> None:
        """The connection has ended."""
        self.add_requests(-self.request_bytes)
        self.add_responses(-self.response_bytes)
        self.is_closed = True
        self.buffers.accounts.discard(self)
