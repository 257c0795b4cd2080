"""`Probe`: asks the node at an address to identify itself."""

from collections.abc import Callable

from ...errors import ProtocolError
from ...ports import Clock, Network
from ...types import Address
from ..wire.handshake import Hello, Refusal, Welcome
from .streams import Dialled, StreamEnd


class Probe:
    """Finds out which process listens at an address, with one handshake on a connection of its own.

    done: called once, later, unless the probe is cancelled. It gets None if no node has accepted the connection in
        time.
    """

    def __init__(
        self,
        network: Network,
        clock: Clock,
        address: Address,
        hello: Hello,
        timeout_ns: int,
        done: Callable[[Welcome | None], None],
    ) -> None:
        assert hello.to is not None, "a probe is for one node"
        self._done: Callable[[Welcome | None], None] | None = done
        self._timer = clock.call_at(clock.now_ns() + timeout_ns, lambda: self._finish(None))
        self._end = Dialled(self, clock, timeout_ns, hello.to, address, lambda: hello, self._answered)
        network.connect(address, self._end)

    def cancel(self) -> None:
        self._done = None
        self._timer.cancel()
        self._end.abort()

    def _finish(self, welcome: Welcome | None) -> None:
        if (done := self._done) is not None:
            self.cancel()
            done(welcome)

    def _answered(self, end: Dialled, answer: Welcome | Refusal) -> None:
        self._finish(answer if isinstance(answer, Welcome) else None)

    # -- StreamOwner

    def flush_soon(self, end: StreamEnd) -> None:
        end.flush()

    def failed(self, end: StreamEnd, error: ProtocolError) -> None:
        self._finish(None)

    def lost(self, end: StreamEnd) -> None:
        self._finish(None)
