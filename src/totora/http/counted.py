"""`CountedExchange`: an exchange whose memory counts in the buffers of the server."""

from __future__ import annotations

from abc import abstractmethod
from typing import Final

from .buffers import SMALL_BYTES, Account
from .exchange import Exchange, Request

__all__ = ["CountedExchange"]

EXCHANGE_BYTES: Final = 3_000
"""The memory for an open request and its handler, without headers and body."""


class CountedExchange(Exchange):
    """What the exchanges of HTTP/1.1 and HTTP/2 have in common."""

    body_bytes = 0
    """How much of the body is in memory."""
    is_received = False
    """Whether the request is complete."""
    is_paused = False
    """Whether the client must wait before it sends more of the body."""
    is_begun = False
    """Whether the handler has begun the response."""
    is_closed = False
    """Whether the response is complete, or the client has gone."""

    def __init__(self, request: Request, account: Account) -> None:
        super().__init__(request, account)
        self._charged_bytes, self._unwritten_bytes = EXCHANGE_BYTES + request.size_bytes, 0
        account.add_requests(self._charged_bytes)

    @property
    def is_large(self) -> bool:
        """Whether the body needs one of the server's uploads."""
        return self.body_bytes > SMALL_BYTES

    def charge(self, size_bytes: int) -> None:
        if not self.is_closed:
            self._charged_bytes += size_bytes
            self.account.add_requests(size_bytes)

    def charge_response(self, size_bytes: int) -> None:
        if not self.is_closed:
            cost = self.account.buffers.cost
            before, self._unwritten_bytes = self._unwritten_bytes, self._unwritten_bytes + size_bytes
            self.account.add_responses(cost(self._unwritten_bytes) - cost(before))

    def keep(self, size_bytes: int) -> None:
        before = self.body_bytes
        if self.is_closed or size_bytes == before:
            return
        self.body_bytes = size_bytes
        self.charge(size_bytes - before)
        if before <= SMALL_BYTES < size_bytes:
            self.is_paused = True
            self.account.buffers.begin_upload(self)
        elif size_bytes <= SMALL_BYTES < before:
            self.account.buffers.end_upload(self)
            self.resume()
        elif SMALL_BYTES < before < size_bytes and not self.is_paused:
            self.account.sent_bytes += size_bytes - before

    def has_room(self, size_bytes: int) -> bool:
        account = self.account
        if self.is_full or account.is_closed:
            return False
        if account.has_room(size_bytes):
            return True
        account.wait(self.report_drained)
        return False

    def close(self) -> None:
        """The exchange is over."""
        if self._unwritten_bytes:
            self.charge_response(-self._unwritten_bytes)
        self.is_closed = True
        self.account.add_requests(-self._charged_bytes)
        self.account.cancel(self.report_drained)
        if self.is_large:
            self.account.buffers.end_upload(self)

    @abstractmethod
    def resume(self) -> None:
        """End `is_paused`."""

    @abstractmethod
    def report_drained(self) -> None:
        """Call `on_drained` soon."""
