"""`Exchange`: one HTTP request and its response. Handlers see no difference between HTTP/1.1 and HTTP/2."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from .buffers import SMALL_BYTES, Account

Headers = Iterable[tuple[str, str]]

EXCHANGE_BYTES: Final = 3_000
"""The memory for an open request and its handler, without headers and body."""

HEADER_BYTES: Final = 150
"""The memory for a header, without its text."""


@dataclass(frozen=True, slots=True)
class Request:
    """The beginning of a request.

    path: without the query.
    query: the text after the question mark.
    headers: by name, in lower case. The values of a repeated header are joined with a comma.
    peer: the common name in the client's certificate, if the server requires one; otherwise empty.
    size_bytes: the memory that it needs.
    """

    method: str
    path: str
    query: str
    headers: Mapping[str, str]
    peer: str = ""
    size_bytes: int = field(init=False, repr=False)

    def __post_init__(self) -> None:
        texts = (self.method, self.path, self.query, *self.headers, *self.headers.values())
        object.__setattr__(self, "size_bytes", sum(map(len, texts)) + HEADER_BYTES * len(self.headers))


def _ignore(*_: object) -> None:
    pass


class Exchange(ABC):
    """An HTTP request and its response. Their memory counts in the buffers of the server.

    A handler sets these functions, and answers at any time:

    on_data: called with each part of the body.
    on_end: called when the request is complete.
    on_drained: called when there is room again after `is_full` was true, or `has_room` was false.
    on_closed: called once if the client has gone, or has cancelled the request, before the response was complete.
    """

    def __init__(self, request: Request, account: Account) -> None:
        self.request, self.account = request, account
        self.on_data: Callable[[bytes], None] = _ignore
        self.on_end: Callable[[], None] = _ignore
        self.on_drained: Callable[[], None] = _ignore
        self.on_closed: Callable[[], object] = _ignore
        self.body_bytes = 0
        """How much of the body is in memory."""
        self.is_received = False
        """Whether the request is complete."""
        self.is_paused = False
        """Whether the client must wait before it sends more of the body."""
        self.is_begun = False
        """Whether the handler has begun the response."""
        self.is_closed = False
        """Whether the response is complete, or the client has gone."""
        self.outcome: int | None = None
        """The result that `when_over` reports, such as a status code.

        The handler may set it before it ends the response.
        """
        self._on_over: Callable[[int | None], None] = _ignore
        self._charged_bytes, self._unwritten_bytes = EXCHANGE_BYTES + request.size_bytes, 0
        account.add_requests(self._charged_bytes)

    def when_over(self, report: Callable[[int | None], None]) -> None:
        """Call `report` once with `outcome`, when the response is complete or the client has gone."""
        if self.is_closed:
            report(self.outcome)
        else:
            self._on_over = report

    def release(self) -> None:
        """Forget the functions of the handler.

        They often refer to the exchange, and would keep it in memory after its end.
        """
        self.on_data = self.on_end = self.on_drained = self.on_closed = _ignore

    @abstractmethod
    def begin(self, status: int, headers: Headers = ()) -> None:
        """Send the status and the headers of the response."""

    @abstractmethod
    def write(self, data: bytes) -> None:
        """Send a part of the response. Does nothing if the client has gone."""

    @abstractmethod
    def end(self, trailers: Headers = ()) -> None:
        """End the response. HTTP/1.1 sends no trailers."""

    @abstractmethod
    def reply(self, status: int, headers: Headers, data: bytes, trailers: Headers = ()) -> None:
        """Send a whole response. It has the effect of `begin`, `write` and `end`, and is faster."""

    # -- memory

    def keep(self, size_bytes: int) -> None:
        """Report how many bytes of the request's body the handler still holds in memory.

        Without this call, the whole body counts against the server's buffers until the response begins.
        """
        before = self.body_bytes
        if self.is_closed or size_bytes == before:
            return
        self.body_bytes = size_bytes
        self.account.add_requests(size_bytes - before)
        if before <= SMALL_BYTES:
            if size_bytes > SMALL_BYTES:
                self.is_paused = True
                self.account.buffers.begin_upload(self)
        elif size_bytes <= SMALL_BYTES:
            self.account.buffers.end_upload(self)
            self.resume()
        elif size_bytes > before and not self.is_paused:
            self.account.sent_bytes += size_bytes - before

    def charge(self, size_bytes: int) -> None:
        """Count memory that the handler needs besides the request itself. The size is negative if it is freed."""
        if not self.is_closed:
            self._charged_bytes += size_bytes
            self.account.add_requests(size_bytes)

    def charge_response(self, size_bytes: int) -> None:
        """Count memory for a part of the response that is not written yet. The size is negative if it is freed."""
        if not self.is_closed:
            cost = self.account.buffers.cost
            before, self._unwritten_bytes = self._unwritten_bytes, self._unwritten_bytes + size_bytes
            self.account.add_responses(cost(self._unwritten_bytes) - cost(before))

    def has_room(self, size_bytes: int) -> bool:
        """Whether this client and the server have room for a part of this size. If not, wait for `on_drained`."""
        account = self.account
        if self.is_full or account.is_closed:
            return False
        if account.has_room(size_bytes):
            return True
        account.wait(self.report_drained)
        return False

    @property
    @abstractmethod
    def is_full(self) -> bool:
        """Whether much data waits for this client. A handler that can produce more should wait for `on_drained`."""

    # -- for the connection and its buffers

    def close(self) -> None:
        """End the exchange: free its memory in the buffers, and report its outcome."""
        if self._unwritten_bytes:
            self.charge_response(-self._unwritten_bytes)
        self.is_closed, account = True, self.account
        account.add_requests(-self._charged_bytes - self.body_bytes)
        if account.buffers.waiting:
            account.cancel(self.report_drained)
        if self.body_bytes > SMALL_BYTES:
            account.buffers.end_upload(self)
        self._on_over(self.outcome)

    @abstractmethod
    def resume(self) -> None:
        """Let the client continue to send the body after a pause."""

    @abstractmethod
    def report_drained(self) -> None:
        """Call `on_drained` soon."""


Handler = Callable[[Exchange], None]
"""Called when the headers of a request have arrived. An error that it raises ends the exchange with status 500."""
