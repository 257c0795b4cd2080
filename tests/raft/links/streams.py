"""A stream with a clock and a connection that the test controls."""

from collections.abc import Callable, Sequence

from tests.machinery.strangers import hello
from totora.errors import ProtocolError
from totora.raft.links.streams import Accepted, StreamEnd
from totora.raft.wire.codec import WireMessage
from totora.raft.wire.handshake import Hello, encode_handshake

TIMEOUT_NS = 1_000


class Timer:
    def __init__(self, when_ns: int, callback: Callable[[], None]) -> None:
        self.when_ns = when_ns
        self.callback = callback
        self.cancelled = False

    def cancel(self) -> None:
        self.cancelled = True


class Clock:
    """A clock that only the test advances."""

    def __init__(self) -> None:
        self.now = 0
        self.timers: list[Timer] = []

    def now_ns(self) -> int:
        return self.now

    def wall_ns(self) -> int:
        return self.now

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> Timer:
        self.timers.append(Timer(when_ns, callback))
        return self.timers[-1]

    def call_soon(self, callback: Callable[[], None]) -> None:
        raise AssertionError("the owner decides when to flush")


class Wire:
    """A stream whose other end does not read."""

    def __init__(self) -> None:
        self.peer = "somewhere:1"
        self.peer_names: frozenset[str] | None = None
        self.buffered_bytes = 0
        self.writes: list[bytes] = []
        self.aborted = False
        self.closed = False

    def write(self, parts: Sequence[bytes]) -> None:
        self.writes.append(b"".join(parts))
        self.buffered_bytes += len(self.writes[-1])

    def close(self) -> None:
        self.closed = True

    def abort(self) -> None:
        self.aborted = True


class End:
    """An accepted stream, and the events that its owner got."""

    def __init__(self, welcome: bool = True) -> None:
        self.clock = Clock()
        self.wire = Wire()
        self.events: list[object] = []
        self.to_flush = 0
        self._welcome = welcome
        self.end = Accepted(self, self.clock, TIMEOUT_NS, self._greeted, self._delivered)
        self.end.connected(self.wire)

    def _greeted(self, end: Accepted, greeting: Hello) -> None:
        self.events.append(greeting)
        if self._welcome:
            end.identified()
        else:
            end.close()

    def _delivered(self, end: Accepted, message: WireMessage) -> None:
        self.events.append(message)

    def flush_soon(self, end: StreamEnd) -> None:
        self.to_flush += 1

    def failed(self, end: StreamEnd, error: ProtocolError) -> None:
        self.events.append(error)

    def lost(self, end: StreamEnd) -> None:
        self.events.append("lost")


HELLO = b"".join(encode_handshake(hello()))
