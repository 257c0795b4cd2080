"""`Ether`: a simulated network with hosts, links, streams and datagrams.

Streams behave like TCP. They lose no data and keep its order, so lost packets only cause delays. If a link is cut, its streams
wait, and both ends lose them after about ten seconds. Datagrams can be lost, duplicated and reordered. A link that is held
delivers nothing until it is released, and then all data, regardless of its age.
"""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from typing import Any, Final, TypeAlias

from ...ports import Datagrams, Listener, Random, Stream, StreamHandler
from ...types import Address
from .clock import VirtualLoop
from .gate import Gate
from .sampling import between

__all__ = ["Ether", "Link", "VirtualNetwork"]

CONNECT_TIMEOUT_NS: Final = 5_000_000_000
"""The same value as in `aio.system.network`."""

CONNECT_AGAIN_NS: Final = (1_000_000_000, 3_000_000_000)
"""The times after the first attempt to connect at which a kernel tries again if it gets no answer."""

PATIENCE_NS: Final = 9_000_000_000
"""The time after which a kernel closes a stream without answers. `aio.system.network` configures real streams in this way."""

RETRANSMIT_NS: Final = 200_000_000
"""The delay of a stream for each lost packet."""

SEGMENT_BYTES: Final = 16 << 10
"""The size of the parts in which data arrives over a link with limited speed."""

_END: Final = object()
_RESET: Final = object()

_Item: TypeAlias = "bytes | object"
"""An item in transit on a stream: bytes, the end of the stream, or a reset."""


@dataclass(slots=True)
class Link:
    """The link from one host to another, in this direction only.

    delay_ns: the minimum and maximum delay of a packet.
    loss: the share of packets that are lost. For streams, a lost packet only means a delay.
    doubled: the share of datagrams that are duplicated.
    bytes_per_s: the speed limit for each stream. None: no limit.
    cut: whether nothing passes.
    held: whether all data waits until the link is released. Datagrams wait in `waiting`.
    """

    delay_ns: tuple[int, int] = (50_000, 250_000)
    loss: float = 0.0
    doubled: float = 0.0
    bytes_per_s: int | None = None
    cut: bool = False
    cut_number: int = 0
    held: bool = False
    waiting: list[tuple[Address, Address, bytes]] = field(default_factory=list)


class _End:
    """One end of a stream: `ports.Stream` for the node, and the data in transit from here to the other end."""

    def __init__(self, network: VirtualNetwork, handler: StreamHandler | None, peer_host: str) -> None:
        self._ether = network.ether
        self._network = network
        self._handler = handler
        self.host = network.host
        self.peer_host = peer_host
        self.peer = peer_host
        self.other: _End
        self.closed = False
        self.gone = False
        self.buffered_bytes = 0
        self._under_way: deque[_Item] = deque()
        self._arrives_ns = 0
        self._blocked = 0

    @property
    def peer_names(self) -> frozenset[str] | None:
        return None

    # -- ports.Stream, called by the node

    def write(self, parts: Sequence[bytes]) -> None:
        if self._network.gate.leaves() and not self.closed:
            data = b"".join(parts)
            if self._ether.tap is not None:
                self._ether.tap(self, data)
            self.buffered_bytes += len(data)
            self._push(data)

    def close(self) -> None:
        self._close_with(_END)

    def abort(self) -> None:
        self._close_with(_RESET)

    def _close_with(self, item: _Item) -> None:
        """Close the stream for the node. `lost` is called later, never inside the node's own call."""
        if self._network.gate.leaves() and not self.closed:
            self._push(item)
            self.closed = True
            self._ether.loop.call_soon(self._network.gate.enter, lambda: self.handler.lost(None))
            self._ether.forget(self)

    # -- to the other end

    def _push(self, item: _Item) -> None:
        if isinstance(item, bytes) and self._ether.link(self.host, self.peer_host).bytes_per_s is not None:
            for start in range(0, len(item), SEGMENT_BYTES):
                part = item[start : start + SEGMENT_BYTES]
                self._under_way.append(part)
                self._schedule(len(part))
            return
        self._under_way.append(item)
        self._schedule()

    def _schedule(self, size_bytes: int = 0) -> None:
        link = self._ether.link(self.host, self.peer_host)
        now = self._ether.loop.now_ns
        when_ns = max(self._arrives_ns, now + self._ether.delay_ns(link, reliable=True))
        if link.bytes_per_s is not None:
            when_ns += size_bytes * 1_000_000_000 // link.bytes_per_s
        self._arrives_ns = when_ns
        self._ether.loop.call_at_ns(when_ns, self._arrive)

    def _arrive(self) -> None:
        if not self._under_way:
            return
        link = self._ether.link(self.host, self.peer_host)
        if link.cut or link.held:
            self._blocked += 1
            return
        item = self._under_way.popleft()
        if isinstance(item, bytes):
            self.buffered_bytes -= len(item)
        self.other.take(item)

    def healed(self) -> None:
        """Send the data again that the link did not let pass."""
        blocked, self._blocked = self._blocked, 0
        for _ in range(blocked):
            self._schedule()

    def take(self, item: _Item) -> None:
        """Receive an item from the other end."""
        if self.gone:
            # The process has ended. If its host runs, the kernel answers with a reset.
            if item is not _RESET and self._ether.is_up(self.host):
                self._push(_RESET)
        elif isinstance(item, bytes):
            self._network.gate.enter(lambda: self._received(item))
        elif item is _END:
            self._network.gate.enter(lambda: self._ended(None))
        else:
            self._network.gate.enter(lambda: self._ended(ConnectionResetError(errno.ECONNRESET, "reset")))

    # -- into the node

    def connected(self) -> None:
        """Report to the node that the kernel of the other host has accepted the stream."""
        if self._network.gate.fallen:
            self.process_died(silently=False)
        else:
            self._network.gate.enter(self._connected)

    def accepted(self, handler: StreamHandler) -> None:
        """Give the stream from the kernel to the process that listens."""
        self._handler = handler
        self._connected()

    def _connected(self) -> None:
        if not self.gone:
            self.handler.connected(self)

    @property
    def handler(self) -> StreamHandler:
        assert self._handler is not None, "a process is told of a stream before anything comes over it"
        return self._handler

    def _received(self, data: bytes) -> None:
        if not self.closed:
            self.handler.received(data)

    def _ended(self, error: Exception | None) -> None:
        if not self.closed:
            self.closed = True
            self._ether.forget(self)
            self.handler.lost(error)
            if error is None:
                self._push(_END)

    def fail(self, code: int, text: str) -> None:
        """Drop the data in transit, and end the stream with this OSError."""
        self._under_way.clear()
        self._blocked = 0
        self._network.gate.enter(lambda: self._ended(OSError(code, text)))

    def process_died(self, *, silently: bool) -> None:
        """The process has ended, and its kernel closes the stream. silently: the host has lost power, so nothing closes it."""
        self.gone = self.closed = True
        if not silently:
            self._push(_END if self._ether.random.random() < 0.5 else _RESET)
        else:
            self._under_way.clear()
        self._ether.forget(self)


class _Socket:
    """A socket that is in `table` under its address until it is closed. Raises OSError."""

    def __init__(self, network: VirtualNetwork, address: Address, table: dict[Address, Any]) -> None:
        if address in table:
            raise OSError(errno.EADDRINUSE, "Address already in use")
        table[address] = self
        self._table = table
        self.network = network
        self.address = address
        self.closed = False

    def close(self) -> None:
        if self.network.gate.leaves():
            self.unbind()

    def unbind(self) -> None:
        if not self.closed:
            self.closed = True
            del self._table[self.address]


class _Listener(_Socket):
    def __init__(
        self, network: VirtualNetwork, address: Address, accept: Callable[[], StreamHandler]
    ) -> None:
        super().__init__(network, address, network.ether._listeners)
        self.accept = accept


class _Datagrams(_Socket):
    def __init__(
        self, network: VirtualNetwork, address: Address, received: Callable[[Address, bytes], None]
    ) -> None:
        super().__init__(network, address, network.ether._sockets)
        self._received = received

    def send(self, to: Address, data: bytes) -> None:
        if self.network.gate.leaves() and not self.closed:
            self.network.ether.send_datagram(self, to, data)

    def arrive(self, source: Address, data: bytes) -> None:
        self.network.gate.enter(lambda: None if self.closed else self._received(source, data))


class VirtualNetwork:
    """`ports.Network` for one run of a node on a host."""

    def __init__(self, ether: Ether, host: str, gate: Gate) -> None:
        self.ether = ether
        self.host = host
        self.gate = gate

    async def listen(self, address: Address, accept: Callable[[], StreamHandler]) -> Listener:
        return _Listener(self, address, accept)

    async def datagrams(self, address: Address, received: Callable[[Address, bytes], None]) -> Datagrams:
        return _Datagrams(self, address, received)

    def connect(self, address: Address, handler: StreamHandler) -> None:
        if self.gate.leaves():
            self.ether.connect(self, address, handler)


class Ether:
    """The network of all hosts. Its methods also cause faults of links and streams.

    tap: a function that receives all bytes that nodes write to streams, and the end to which they are written. Default: none.
    silent: addresses that do not even refuse a connection if nothing listens there.
    cuts_changed: whether a link was cut, healed, held or released. The reader of `cuts` resets it.
    """

    def __init__(self, loop: VirtualLoop, random: Random) -> None:
        self.loop = loop
        self.random = random
        self._usual: dict[tuple[str, str], Link] = {}
        self._links: dict[tuple[str, str], Link] = {}
        self._listeners: dict[Address, _Listener] = {}
        self._sockets: dict[Address, _Datagrams] = {}
        self._ends: dict[_End, None] = {}
        self._down: set[str] = set()
        self.tap: Callable[[Stream, bytes], None] | None = None
        self.cuts_changed = True
        self.silent: set[Address] = set()
        self._port = 50_000

    def port(self, host: str, gate: Gate) -> VirtualNetwork:
        """Create the `ports.Network` of a node that starts on `host`."""
        self._down.discard(host)
        return VirtualNetwork(self, host, gate)

    # -- faults

    def link(self, source: str, target: str) -> Link:
        """The link from one host to another. Its fields may be changed."""
        link = self._links.get((source, target))
        if link is None:
            link = self._links[source, target] = Link()
        return link

    def set_distance(self, source: str, target: str, delay_ns: int, bytes_per_s: int | None = None) -> None:
        """Set a fixed delay for packets from `source` to `target`. `restore` returns to this value."""
        self._usual[source, target] = Link((delay_ns, delay_ns), bytes_per_s=bytes_per_s)
        self.restore(source, target)

    def restore(self, source: str, target: str) -> None:
        """Reset the delay, the losses and the speed of this link to its usual values. A cut remains."""
        link, usual = self.link(source, target), self._usual.get((source, target), Link())
        link.delay_ns, link.bytes_per_s = usual.delay_ns, usual.bytes_per_s
        link.loss, link.doubled = usual.loss, usual.doubled

    def cut(self, source: str, target: str) -> None:
        """Let nothing pass from `source` to `target` until `heal`."""
        link = self.link(source, target)
        if not link.cut:
            link.cut = self.cuts_changed = True
            link.cut_number += 1
            number = link.cut_number
            self.loop.call_later_ns(PATIENCE_NS, lambda: self._give_up(source, target, number))

    def heal(self, source: str, target: str) -> None:
        link = self.link(source, target)
        if link.cut:
            link.cut, self.cuts_changed = False, True
            self._passes(source, target)

    def hold(self, source: str, target: str) -> None:
        """Hold all data from `source` to `target` until `release`. Open streams stay open, and no new ones can be opened."""
        self.link(source, target).held = self.cuts_changed = True

    def release(self, source: str, target: str) -> None:
        """Deliver the data that was held. Datagrams keep the order in which they arrived at the link."""
        link = self.link(source, target)
        if link.held:
            link.held, self.cuts_changed = False, True
            waiting, link.waiting = link.waiting, []
            for datagram in waiting:
                self.loop.call_later_ns(0, partial(self._datagram_arrives, *datagram))
            self._passes(source, target)

    @property
    def cuts(self) -> list[tuple[str, str]]:
        """The links that let nothing pass now: source and target."""
        return [way for way, link in self._links.items() if link.cut or link.held]

    def _passes(self, source: str, target: str) -> None:
        for end in list(self._ends):
            if (end.host, end.peer_host) == (source, target):
                end.healed()

    def partition(self, *groups: Iterable[str]) -> None:
        """Cut all links between hosts of different groups, in both directions, and heal the links within each group."""
        sides = enumerate(map(list, groups))
        for (here, sources), (there, targets) in product(sides, repeat=2):
            for source, target in product(sources, targets):
                if source != target:
                    (self.heal if here == there else self.cut)(source, target)

    def heal_all(self) -> None:
        for source, target in list(self._links):
            self.heal(source, target)
            self.release(source, target)

    def reset(self, one: str, other: str) -> None:
        """Break every stream between two hosts."""
        self._fail_streams(one, other, errno.ECONNRESET, "reset")

    def _fail_streams(self, one: str, other: str, code: int, text: str) -> None:
        for end in list(self._ends):
            if {end.host, end.peer_host} == {one, other}:
                end.fail(code, text)

    def process_died(self, host: str, gate: Gate, *, silently: bool = False) -> None:
        """End the connections of a process. silently: the whole host has lost power, and closes none of them."""
        if silently:
            self._down.add(host)
        for socket in (*self._listeners.values(), *self._sockets.values()):
            if socket.network.gate is gate:
                socket.unbind()
        for end in list(self._ends):
            if end.host == host and not end.gone:
                end.process_died(silently=silently)
                if silently:
                    self.loop.call_later_ns(
                        PATIENCE_NS, partial(end.other.fail, errno.ETIMEDOUT, "timed out")
                    )

    def is_up(self, host: str) -> bool:
        return host not in self._down

    def _give_up(self, source: str, target: str, number: int) -> None:
        link = self.link(source, target)
        if link.cut and link.cut_number == number:
            self._fail_streams(source, target, errno.ETIMEDOUT, "timed out")

    # -- for the ports

    def delay_ns(self, link: Link, *, reliable: bool = False) -> int:
        delay_ns = between(self.random, *link.delay_ns)
        if reliable and link.loss:
            while self.random.random() < link.loss:
                delay_ns += RETRANSMIT_NS
        return delay_ns

    def forget(self, end: _End) -> None:
        """Remove a stream if both ends are closed. Until then, the other end still receives the data in transit."""
        if end.other.closed:
            self._ends.pop(end, None)
            self._ends.pop(end.other, None)

    def connect(self, network: VirtualNetwork, address: Address, handler: StreamHandler) -> None:
        source, target = network.host, address[0]
        out, back = self.link(source, target), self.link(target, source)
        began_ns, again = self.loop.now_ns, list(CONNECT_AGAIN_NS)

        def fail(when_ns: int, error: OSError) -> None:
            self.loop.call_at_ns(when_ns, lambda: network.gate.enter(lambda: handler.lost(error)))

        def asked() -> None:
            if network.gate.fallen:
                return
            listener = self._listeners.get(address)
            is_silent = not self.is_up(target) or (listener is None and address in self.silent)
            if out.cut or back.cut or out.held or back.held or is_silent:
                if again:
                    self.loop.call_at_ns(began_ns + again.pop(0), asked)
                else:
                    fail(began_ns + CONNECT_TIMEOUT_NS, TimeoutError(errno.ETIMEDOUT, "timed out"))
            elif listener is None:
                refused = ConnectionRefusedError(errno.ECONNREFUSED, "refused")
                fail(self.loop.now_ns + self.delay_ns(back), refused)
            else:
                self._accepted(network, handler, listener)

        self.loop.call_at_ns(began_ns + self.delay_ns(out), asked)

    def _accepted(self, network: VirtualNetwork, handler: StreamHandler, listener: _Listener) -> None:
        """Open a stream between two kernels. The processes are notified separately."""
        there = listener.network
        mine = _End(network, handler, there.host)
        theirs = _End(there, None, network.host)
        mine.other, theirs.other = theirs, mine
        self._port += 1
        mine.peer, theirs.peer = f"{there.host}:{listener.address[1]}", f"{network.host}:{self._port}"
        self._ends[mine] = self._ends[theirs] = None
        there.gate.enter(lambda: theirs.accepted(listener.accept()))
        when_ns = self.loop.now_ns + self.delay_ns(self.link(there.host, network.host))
        # The node that connects is notified before it receives data from the other end.
        theirs._arrives_ns = when_ns
        self.loop.call_at_ns(when_ns, mine.connected)

    def send_datagram(self, sender: _Datagrams, to: Address, data: bytes) -> None:
        link = self.link(sender.network.host, to[0])
        for _ in range(2 if link.doubled and self.random.random() < link.doubled else 1):
            if link.cut or (link.loss and self.random.random() < link.loss):
                continue
            when_ns = self.loop.now_ns + self.delay_ns(link)
            self.loop.call_at_ns(when_ns, lambda: self._datagram_arrives(sender.address, to, data))

    def _datagram_arrives(self, source: Address, to: Address, data: bytes) -> None:
        link = self.link(source[0], to[0])
        socket = self._sockets.get(to)
        if link.held:
            link.waiting.append((source, to, data))
        elif socket is not None and not link.cut:
            socket.arrive(source, data)
