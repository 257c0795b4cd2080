"""`Binding`: how the calls of a replicated object reach its node or client."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Protocol, TypeVar

from ...ports import Clock
from ...raft.session.requests import Leased, Stale

R = TypeVar("R")


class Caller(Protocol):
    """The node or client that sends the calls of an object."""

    @property
    def clock(self) -> Clock: ...

    def apply(
        self, command: Any, /, *, timeout_s: float | None = None, key: str | None = None
    ) -> Awaitable[Any]: ...

    def query(
        self, query: Any, /, *, read: Stale | Leased | None = None, timeout_s: float | None = None
    ) -> Awaitable[Any]: ...

    def wait(self, ask: Callable[[], Awaitable[R]], /) -> R:
        """Call `ask` on the event loop of the node or client, and wait for the result in this thread."""
        ...


NOT_SENT: Final = object()


class OwnIo(Protocol):
    """Sends a call from the caller's thread, while the client has nothing else pending (`facade.own_io`).

    changes: whether it is a command. options: those of `Wrapper.using`.
    """

    @property
    def is_elsewhere(self) -> bool:
        """Whether the client runs in this process, and in another thread than the caller."""
        ...

    def wait(self, call: object, changes: bool, options: Mapping[str, Any]) -> Any:
        """The result; NOT_SENT: the call must go to the event loop of the client."""
        ...

    def submit(self, call: object, changes: bool, options: Mapping[str, Any]) -> Awaitable[Any] | None:
        """A future of the running event loop; None: the call must go to the event loop of the client."""
        ...

    def run_statement(self, body: bytes, timeout_s: float) -> object:
        """Wait for the outcome of `Backend.run_statement`, and return it, also an error. NOT_SENT: as for `wait`."""
        ...

    def lend_for_statements(self, is_open: Callable[[], bool]) -> None:
        """On the event loop of the client: let the caller of an open transaction use `run_statement`.

        is_open: whether the command of that transaction still has no outcome.
        """
        ...


def own_io_of(caller: Caller | None) -> OwnIo | None:
    """None: it is a node, or a client without a thread of its own."""
    return getattr(caller, "_own_io", None)


class ValueThread(Protocol):
    """Keeps the decoding of stored values from the event loop of a node."""

    def run(self, owner: str, decode: Callable[[], R], timeout_s: float | None) -> Awaitable[R]:
        """Call `decode` in a thread. Raises its error, or Unavailable at the timeout. owner: the name of the object."""
        ...

    def check_room_for_job(self, owner: str) -> None:
        """Raises Unavailable if the object has too many abandoned threads. Call it before a job is taken."""
        ...

    def run_job(self, owner: str, id: int, decode: Callable[[], R], limit_ns: int) -> Awaitable[R]:
        """Like `run`. A job that is given back may count as delivered, so this waits for no thread of another job.

        limit_ns: counts from the beginning of the decoding.
        """
        ...


def value_thread_of(caller: Caller | None) -> ValueThread | None:
    """None: it is a client, or a node without threads."""
    return getattr(caller, "_value_thread", None)


class Relay(Protocol):
    """Passes calls from other event loops to that of a node or client (`raft.api.portal`)."""

    @property
    def is_here(self) -> bool: ...

    def submit(self, ask: Callable[[], Awaitable[R]]) -> Awaitable[R]: ...

    async def run(self, ask: Callable[[], Awaitable[R]]) -> R: ...


class Binding:
    """kinds: the message types of its calls, by method.

    feeds: the subscriptions of `caller` to its events.
    portal: returns the way to the event loop of `caller`, if that has its own thread. A `Service` connects then.
    in_use: whether `caller` is running.
    """

    def __init__(self) -> None:
        self.caller: Caller | None = None
        self.kinds: dict[str, Callable[..., Any]] = {}
        self.feeds: dict[object, Any] = {}
        self.portal: Callable[[], Relay] | None = None
        self.in_use: Callable[[], bool] = lambda: True

    @property
    def is_in_use(self) -> bool:
        """Whether a running node or client has the object, so that only the log may change it."""
        return self.caller is not None and self.in_use()

    def relay(self) -> Relay | None:
        """The way to the event loop of `caller`; None: requests can be sent from here."""
        return None if self.portal is None or (portal := self.portal()).is_here else portal
