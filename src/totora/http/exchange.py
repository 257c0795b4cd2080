"""`Exchange`: one HTTP request and its response. Handlers see no difference between HTTP/1.1 and HTTP/2."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from .buffers import Account

__all__ = ["Exchange", "Handler", "Headers", "Request"]

Headers = Iterable[tuple[str, str]]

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
    """One request and its response.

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

    def release(self) -> None:
        """Forget the functions of the handler. They often refer to the exchange, and would keep it in memory after its end."""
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

    @abstractmethod
    def keep(self, size_bytes: int) -> None:
        """Say how much of the received body the handler still has. Otherwise all counts until the response begins."""

    @abstractmethod
    def charge(self, size_bytes: int) -> None:
        """Count other memory that the handler needs for this request. The size is negative if it is freed."""

    @abstractmethod
    def charge_response(self, size_bytes: int) -> None:
        """The same for a part of the response that the handler has not written yet."""

    @abstractmethod
    def has_room(self, size_bytes: int) -> bool:
        """Whether this client and the server have room for a part of this size. If not, wait for `on_drained`."""

    @property
    @abstractmethod
    def is_full(self) -> bool:
        """Whether much data waits for this client. A handler that can produce more should wait for `on_drained`."""


Handler = Callable[[Exchange], None]
"""Called when the headers of a request have arrived. An error that it raises ends the exchange with status 500."""
