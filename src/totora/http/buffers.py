"""`Buffers`: limits the memory for the requests and responses of all connections of a server.

Large requests and responses wait while memory is scarce. A client that makes others wait must keep sending or
reading, or it is disconnected. Beyond a higher limit, the connection that uses most memory ends.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable
from operator import attrgetter
from typing import Final, Protocol

BUFFER_BYTES: Final = 32 << 20
"""The default memory for large requests, and also for unread responses. When it is used up, further ones wait."""

SMALL_BYTES: Final = 32 << 10
"""Requests and responses up to this size never wait for other clients."""

LARGE_BYTES: Final = 4 << 20
"""The size of the largest response that may use extra memory when the shared buffer is full (`Account.has_room`)."""

UNREAD_BYTES: Final = 256 << 10
"""The amount of unread data below which a client counts as keeping up with its responses."""

UPLOAD_BYTES: Final = 2 << 20
"""The assumed size of a large request."""

STALL_CHECK_S: Final = 0.5
STALL_CHECKS_MAX: Final = 5
SENT_BYTES_MIN: Final = 64 << 10
READ_BYTES_MIN: Final = 1 << 20
"""How much a client must read within `STALL_CHECKS_MAX` checks while others wait, or be disconnected.

In the same way, it must send `SENT_BYTES_MIN` for each of its large requests.
"""

UPLOAD_CHECKS_MAX: Final = 120
"""How long a large request may take to advance by `SENT_BYTES_MIN` while no other client waits.

The unit is the interval between two calls of `Buffers.check`.
"""

ANSWER_CHECKS_MAX: Final = 20
"""The number of calls of `Buffers.check` for which a completely received large request keeps others waiting.

Its answer may never come, for example if it waits for a lock.
"""


class Upload(Protocol):
    """A request with a large body."""

    account: Account
    is_received: bool

    def resume(self) -> None:
        """Let the client send the rest of the request's body."""
        ...


class _Progress:
    """Detects a stalled transfer, by counting the checks since its byte count last grew by a required amount."""

    def __init__(self, now_bytes: int = 0) -> None:
        self._bytes, self.checks = now_bytes, 0

    def check(self, now_bytes: int, step_bytes: int) -> int:
        if now_bytes - self._bytes >= step_bytes:
            self._bytes, self.checks = now_bytes, 0
        self.checks += 1
        return self.checks


class Buffers:
    """Counts and limits the memory for the requests and responses of all connections of one server.

    size_bytes: the memory for large requests, and also for unread responses, beyond which further ones wait.
    request_bytes, response_bytes: the sums of all accounts.
    reserve_end_bytes: the size of the buffer for responses with its reserve, see `Account.has_room`.
    max_bytes: beyond this size of requests, or of responses, a connection is closed.
    waiting: the accounts that wait for room for a response.
    """

    def __init__(self, size_bytes: int = BUFFER_BYTES) -> None:
        self.size_bytes: Final = size_bytes
        self.reserve_end_bytes: Final = size_bytes * 3 // 2
        self.max_bytes: Final = 3 * size_bytes
        self.request_bytes = self.response_bytes = 0
        self.accounts: Final[set[Account]] = set()
        self._uploads: dict[Upload, int] = {}
        """The large requests that have memory, each with the number of calls of `check` since it was complete."""
        self._senders: dict[Account, _Progress] = {}
        self._queued: OrderedDict[Upload, None] = OrderedDict()
        self.waiting: Final[dict[Account, None]] = {}

    # -- requests

    def begin_upload(self, upload: Upload) -> None:
        """Call `upload.resume` as soon as there is memory for the whole request."""
        self._queued[upload] = None
        self._resume_uploads()

    def end_upload(self, upload: Upload) -> None:
        """Free the memory of a large request that is answered or cancelled, and resume those that wait."""
        self._queued.pop(upload, None)
        if self._uploads.pop(upload, None) is not None and upload.is_received:
            # A complete request counts as progress, even if it lacked only a few bytes.
            self._senders.pop(upload.account, None)
        self._resume_uploads()

    def _resume_uploads(self) -> None:
        while self._queued and len(self._uploads) * UPLOAD_BYTES < self.size_bytes:
            upload, _ = self._queued.popitem(last=False)
            self._uploads[upload] = 0
            upload.resume()

    # -- responses

    def cost(self, size_bytes: int) -> int:
        """Return how many bytes a response counts towards the memory limit: at most the size of the buffer.

        So a single response of any size makes others wait, but does not end its connection.
        """
        return min(size_bytes, self.size_bytes)

    def add_responses(self, size_bytes: int) -> None:
        """Count memory for responses. The size is negative if it is freed."""
        before = self.response_bytes
        self.response_bytes = after = before + size_bytes
        if size_bytes > 0 and after > self.max_bytes:
            max(self.accounts, key=attrgetter("response_bytes")).evict("it has too many unread responses")
        elif after < self.size_bytes <= before or after < self.reserve_end_bytes <= before:
            for account in list(self.waiting):
                account.wake()

    # -- slow clients

    def check(self) -> None:
        """Disconnect the clients that keep others waiting. Call it every STALL_CHECK_S."""
        self._check_uploads()
        if self.waiting:
            for account in [each for each in self.accounts if each.response_bytes]:
                account.check_reading()

    def _check_uploads(self) -> None:
        # Progress is measured for all uploads of a client together, because it may send them in any order.
        queued = {upload.account for upload in self._queued}
        unfinished = Counter(each.account for each in self._uploads if not each.is_received)
        self._senders = {each: self._senders.get(each) or _Progress(each.sent_bytes) for each in unfinished}
        for account, progress in self._senders.items():
            checks_max = STALL_CHECKS_MAX if queued - {account} else UPLOAD_CHECKS_MAX
            if progress.check(account.sent_bytes, unfinished[account] * SENT_BYTES_MIN) > checks_max:
                account.evict("it sends a request too slowly")
        for upload in [each for each in self._uploads if each.is_received]:
            self._uploads[upload] += 1
            if self._uploads[upload] > ANSWER_CHECKS_MAX:
                self.end_upload(upload)


class Account:
    """Counts the memory that one connection uses in the `Buffers` of its server.

    disconnect: closes the connection soon. Takes the reason.
    read_bytes: how much data the client has read that had to wait for it.
    sent_bytes: how much of large requests it has sent.
    """

    def __init__(self, buffers: Buffers, disconnect: Callable[[str], None]) -> None:
        self.buffers: Final = buffers
        self._disconnect = disconnect
        self.request_bytes = self.response_bytes = self.read_bytes = self.sent_bytes = 0
        self.is_closed = False
        self._reading = _Progress()
        self._waiting: dict[Callable[[], None], None] = {}
        buffers.accounts.add(self)

    def add_requests(self, size_bytes: int) -> None:
        """Count memory for requests. The size is negative if it is freed."""
        if self.is_closed:
            return
        buffers = self.buffers
        self.request_bytes += size_bytes
        buffers.request_bytes += size_bytes
        if buffers.request_bytes > buffers.max_bytes and size_bytes > 0:
            max(buffers.accounts, key=attrgetter("request_bytes")).evict("it has too many open requests")

    def add_responses(self, size_bytes: int) -> None:
        """Count memory for responses. The size is negative if it is freed."""
        if not self.is_closed:
            if not self.response_bytes:
                self._reading.checks = 0
            self.response_bytes += size_bytes
            self.buffers.add_responses(size_bytes)
            if self._waiting and self.response_bytes < UNREAD_BYTES <= self.response_bytes - size_bytes:
                self.wake()

    def has_room(self, size_bytes: int) -> bool:
        """Return whether this connection may buffer a response of this size.

        When the shared buffer is full, a reserve still serves small responses and clients that keep reading. So a slow
        client mostly delays itself.
        """
        buffers = self.buffers
        if buffers.response_bytes < buffers.size_bytes:
            return True
        has_reserve = buffers.response_bytes < buffers.reserve_end_bytes
        keeps_up = self.response_bytes < UNREAD_BYTES
        if size_bytes <= SMALL_BYTES:
            return keeps_up or has_reserve
        return keeps_up and has_reserve and size_bytes <= LARGE_BYTES

    def wait(self, drained: Callable[[], None]) -> None:
        """Call a function once when `has_room` may have become true. It must not write at once."""
        self._waiting[drained] = self.buffers.waiting[self] = None

    def cancel(self, drained: Callable[[], None]) -> None:
        """Remove a function that was registered with `wait`."""
        if self._waiting:
            self._waiting.pop(drained, None)
            if not self._waiting:
                del self.buffers.waiting[self]

    def wake(self) -> None:
        """Call the functions that were registered with `wait`."""
        waiting, self._waiting = self._waiting, {}
        self.buffers.waiting.pop(self, None)
        for drained in waiting:
            drained()

    def check_reading(self) -> None:
        """Disconnect the client if it has read too little since the last calls."""
        if self._reading.check(self.read_bytes, READ_BYTES_MIN) > STALL_CHECKS_MAX:
            self.evict("it reads responses too slowly")

    def evict(self, reason: str) -> None:
        """Disconnect the client."""
        if not self.is_closed:
            self.close()
            self._disconnect(reason)

    def close(self) -> None:
        """Free all memory of a connection that has ended."""
        self.add_requests(-self.request_bytes)
        self.add_responses(-self.response_bytes)
        self.is_closed = True
        self.buffers.accounts.discard(self)
        self.wake()
