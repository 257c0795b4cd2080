"""`HttpConnection`: what the connections of HTTP/1.1 and HTTP/2 have in common.

Received data goes in; events and the data to send come out. It does no I/O.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final, final

import msgspec

from .buffers import Account, Buffers
from .exchange import Exchange

HEADERS_BYTES_MAX: Final = 32 << 10
"""Maximum size of the headers of a request."""

FULL_BYTES: Final = 256 << 10
"""The amount of data that may wait for a client before `Exchange.is_full` becomes true."""

OUTPUT_BYTES: Final = 256 << 10
"""About how much data of responses is sent at once, so that large responses do not delay small ones."""


@final
class Started(msgspec.Struct):
    """The headers of a request have arrived."""

    exchange: Exchange


@final
class DataReceived(msgspec.Struct):
    """A part of the body has arrived."""

    exchange: Exchange
    data: bytes


@final
class Ended(msgspec.Struct):
    """The request is complete."""

    exchange: Exchange


@final
class Cancelled(msgspec.Struct):
    """The client has gone, or does not want the response any more."""

    exchange: Exchange


@final
class Drained(msgspec.Struct):
    """The client has read enough after `Exchange.is_full` was true."""

    exchange: Exchange


Event = Started | DataReceived | Ended | Cancelled | Drained


class HttpConnection(ABC):
    """The server's side of a connection, without I/O.

    is_blocked: the client reads too slowly. Until this is false again, `output` contains no data of responses.
    waiting_since_s: when the client began a part of a request that it must finish soon. None: it may stay idle.
    has_late_output: whether `late_output` would return data.
    """

    has_late_output = False

    def __init__(self, wake: Callable[[], None], account: Account | None) -> None:
        """Set up the state that both versions of HTTP share.

        wake: called when an exchange has produced output.
        account: counts the connection's memory. With None, the connection shares no buffers with others.
        """
        self.account = account or Account(Buffers(), lambda reason: None)
        self.wake = wake
        self._events: list[Event] = []
        self.is_blocked = False
        self.waiting_since_s: float | None = None

    @abstractmethod
    def receive(self, data: bytes, now_s: float) -> None:
        """Process received data. It never raises an error. If the data is invalid, the connection is closed."""

    def events(self) -> list[Event]:
        """Return the events since the last call, in order."""
        events, self._events = self._events, []
        return events

    @abstractmethod
    def send_continue(self, exchange: Exchange) -> None:
        """Ask for the body of a request with the header `Expect: 100-continue`, unless the response has begun."""

    @abstractmethod
    def output(self) -> bytes:
        """Return the next data to send. The call may add to `events`."""

    @property
    def is_paused(self) -> bool:
        """Whether no more data should be received for now."""
        return False

    @property
    @abstractmethod
    def is_serving(self) -> bool:
        """Whether the client waits for the server: a request is complete, or its response has begun."""

    def late_output(self) -> bytes:
        """Return data that may wait, such as answers to pings. `output` includes it if there is other data."""
        return b""

    @property
    @abstractmethod
    def is_closed(self) -> bool:
        """Whether the connection is complete. Close it when all output is sent."""

    @property
    @abstractmethod
    def has_more(self) -> bool:
        """Whether `output` would return more."""

    @abstractmethod
    def fail(self, exchange: Exchange) -> None:
        """End an exchange after an error of the handler: with status 500, if the response has not begun."""

    @abstractmethod
    def shut_down(self) -> None:
        """Accept no further requests. The connection is closed after the response to the last one."""

    @abstractmethod
    def lose(self) -> None:
        """Cancel all exchanges, because the connection has ended."""

    @abstractmethod
    def discard(self) -> None:
        """Free the unsent output after `lose`, without waiting until the garbage collector frees the connection."""
