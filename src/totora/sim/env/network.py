"""`VirtualNetwork`: a simulated network with hosts, links, streams and datagrams.

Streams behave like TCP. They lose no data and keep its order, so lost packets only cause delays. If a link is cut, its streams
wait, and both ends lose them after about ten seconds. Datagrams can be lost, duplicated and reordered. A large one travels as
several packets, and is lost with any of them. A link that is held delivers nothing until it is released, and then all data,
regardless of its age.
"""

import errno
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from typing import Any, Final

from ...errors import ProtocolError
from ...ports import Datagrams, Listener, Stream, StreamHandler
from ...raft.wire.frames import HANDSHAKE_BYTES_MAX, FrameReader
from ...raft.wire.handshake import decode_hello
from ...types import Address, Random
from .clock import VirtualLoop
from .gate import Gate
from .sampling import between

CONNECT_TIMEOUT_NS: Final = 5_000_000_000
"""The time after which an attempt to connect fails. `raft.system.network` has the same value for real connections."""

CONNECT_RETRIES_NS: Final = (1_000_000_000, 3_000_000_000)
"""The times after the first attempt to connect at which a kernel tries again if it gets no answer."""

STREAM_TIMEOUT_NS: Final = 9_000_000_000
"""The time after which a kernel closes a stream without answers. `raft.system.network` configures real streams in this way."""

RETRANSMIT_NS: Final = 200_000_000
"""The delay of a stream for each lost packet."""

SEGMENT_BYTES: Final = 16 << 10
"""The size of the parts in which data arrives over a link with limited speed."""

PACKET_BYTES: Final = 1_232
"""The part of a datagram that one packet carries, as on a path with the smallest MTU of IPv6."""

QUEUE_NS: Final = 100_000_000
"""How long a packet of a datagram may wait for a link with limited speed. The link drops those that would wait longer."""

_END = sentinel("_END")
_RESET = sentinel("_RESET")

type _Item = bytes | object
"""An item in transit on a stream: bytes, the end of the stream, or a reset."""


@dataclass(slots=True)
class Link:
    """The link from one host to another, in this direction only.

    delay_ns: the minimum and maximum delay of a packet.
    loss: the share of packets that are lost. For streams, a lost packet only means a delay.
    doubled: the share of datagrams that are duplicated.
    bytes_per_s: the speed limit for each stream, and for all datagrams together. None: no limit.
    mtu_bytes: larger datagrams are lost, and a stream stalls at a larger write until it times out. None: no limit.
    cut: whether nothing passes.
    held: whether all data waits until the link is released. Datagrams wait in `waiting`.
    drops_fragments: whether datagrams of several packets are lost, as behind many firewalls. Streams are not affected.
    busy_until_ns: when a link with limited speed has sent the datagrams in its queue.
    """

    delay_ns: tuple[int, int] = (50_000, 250_000)
    loss: float = 0.0
    doubled: float = 0.0
    bytes_per_s: int | None = None
    cut: bool = False
    cut_number: int = 0
    held: bool = False
    waiting: list[tuple[Address, Address, bytes]] = field(default_factory=list)
    mtu_bytes: int | None = None
    drops_fragments: bool = False
    busy_until_ns: int = 0


class _End:
    """An end of a simulated TCP stream.

    It implements `ports.Stream`, and holds the data on its way to the other end.
    """

    def __init__(self, port: NetworkPort, handler: StreamHandler | None, peer_host: str) -> None:
        self._network = port.network
        self._port = port
        self._handler = handler
        self.host = port.host
        self.peer_host = peer_host
        self.peer = peer_host
        self.other: _End
        self.closed = False
        self.gone = False
        self.buffered_bytes = 0
        self._in_flight: deque[_Item] = deque()
        self._arrives_ns = 0
        self._blocked = 0
        self._widenings = 0
        self._first_write: bytes | None = None
        self._delivered_bytes = 0
        self._is_stalled = False

    @property
    def peer_names(self) -> frozenset[str] | None:
        return None

    @property
    def is_open(self) -> bool:
        """Whether this end of the stream has been written to, and is not closed."""
        return self._first_write is not None and not self.closed

    # -- ports.Stream, called by the node

    def write(self, parts: Sequence[bytes]) -> None:
        if self._port.gate.allow_effect() and not self.closed:
            data = b"".join(parts)
            if self._network.tap is not None:
                self._network.tap(self, data)
            if self._first_write is None:
                self._first_write = data
            self.buffered_bytes += len(data)
            self._push(data)

    def close(self) -> None:
        self._close_with(_END)

    def abort(self) -> None:
        self._close_with(_RESET)

    def _close_with(self, item: _Item) -> None:
        """Close the stream for the node. `lost` is called later, never inside the node's own call."""
        if self._port.gate.allow_effect() and not self.closed:
            self._push(item)
            self.closed = True
            self._network.loop.call_soon(self._port.gate.enter, lambda: self.handler.lost(None))
            self._network.forget(self)

    # -- to the other end

    def _push(self, item: _Item) -> None:
        if self._is_stalled:
            return
        link = self._network.link(self.host, self.peer_host)
        if link.mtu_bytes is not None and isinstance(item, bytes) and len(item) > link.mtu_bytes:
            self._is_stalled = True
            for end in self, self.other:
                self._network.loop.call_later_ns(
                    STREAM_TIMEOUT_NS, partial(end.fail, errno.ETIMEDOUT, "timed out")
                )
            return
        if isinstance(item, bytes) and link.bytes_per_s is not None:
            for start in range(0, len(item), SEGMENT_BYTES):
                part = item[start : start + SEGMENT_BYTES]
                self._in_flight.append(part)
                self._schedule(len(part))
            return
        self._in_flight.append(item)
        self._schedule()

    def _schedule(self, size_bytes: int = 0) -> None:
        link = self._network.link(self.host, self.peer_host)
        now = self._network.loop.now_ns
        when_ns = max(self._arrives_ns, now + self._network.delay_ns(link, reliable=True))
        if link.bytes_per_s is not None:
            when_ns += size_bytes * 1_000_000_000 // link.bytes_per_s
        self._arrives_ns = when_ns
        self._network.loop.call_at_ns(when_ns, partial(self._arrive, self._widenings))

    def _arrive(self, widenings: int) -> None:
        if not self._in_flight or widenings != self._widenings:
            return
        link = self._network.link(self.host, self.peer_host)
        if link.cut or link.held or (self._network.stalls[self.peer_host] and self._is_bulk()):
            self._blocked += 1
            return
        item = self._in_flight.popleft()
        if isinstance(item, bytes):
            self.buffered_bytes -= len(item)
            self._delivered_bytes += len(item)
        self.other.take(item)

    def _is_bulk(self) -> bool:
        """Whether this end has opened a node's stream for entries and snapshots, and its handshake has arrived."""
        if self._first_write is None or self._delivered_bytes < len(self._first_write):
            return False
        try:
            frames = FrameReader(HANDSHAKE_BYTES_MAX).feed(self._first_write)
            return any(decode_hello(header).role == "bulk" for header, _ in frames)
        except ProtocolError:
            return False

    def healed(self) -> None:
        """Retransmit the data that was blocked, now that the link works again."""
        blocked, self._blocked = self._blocked, 0
        for _ in range(blocked):
            self._schedule()

    def widened(self) -> None:
        """Send the data that waits for a narrow link at once, now that the link has no speed limit any more."""
        # The earlier times of arrival become void, or they would later deliver newer data without the link's delay.
        self._widenings += 1
        self._arrives_ns, self._blocked = self._network.loop.now_ns, 0
        for _ in self._in_flight:
            self._schedule()

    def take(self, item: _Item) -> None:
        """Receive an item from the other end."""
        if self.gone:
            # The process has ended. If its host runs, the kernel answers with a reset.
            if item is not _RESET and self._network.is_up(self.host):
                self._push(_RESET)
        elif isinstance(item, bytes):
            self._port.gate.enter(lambda: self._received(item))
        elif item is _END:
            self._port.gate.enter(lambda: self._ended(None))
        else:
            self._port.gate.enter(lambda: self._ended(ConnectionResetError(errno.ECONNRESET, "reset")))

    # -- into the node

    def connected(self) -> None:
        """Report to the node that the kernel of the other host has accepted the stream."""
        if self._port.gate.crashed:
            self.process_died(silently=False)
        else:
            self._port.gate.enter(self._connected)

    def accepted(self, handler: StreamHandler) -> None:
        """Hand a stream that the simulated kernel has accepted to the listening process."""
        self._handler = handler
        self._connected()

    def _connected(self) -> None:
        if not self.gone:
            self.handler.connected(self)

    @property
    def handler(self) -> StreamHandler:
        assert self._handler is not None, "a stream is accepted before it receives data"
        return self._handler

    def _received(self, data: bytes) -> None:
        if not self.closed:
            self.handler.received(data)

    def _ended(self, error: Exception | None) -> None:
        if not self.closed:
            self.closed = True
            self._network.forget(self)
            self.handler.lost(error)
            if error is None:
                self._push(_END)

    def fail(self, code: int, text: str) -> None:
        """Drop the data in transit, and end the stream with this OSError."""
        self._in_flight.clear()
        self._blocked = 0
        self._port.gate.enter(lambda: self._ended(OSError(code, text)))

    def process_died(self, *, silently: bool) -> None:
        """End the stream because its process has died. The kernel closes or resets it.

        silently: the host has lost power, so the other end is not notified.
        """
        self.gone = self.closed = True
        if not silently:
            self._push(_END if self._network.random.random() < 0.5 else _RESET)
        else:
            self._in_flight.clear()
        self._network.forget(self)


class _Socket:
    """A simulated socket, which is in `table` until it is closed. Raises OSError if its address is in use."""

    def __init__(self, port: NetworkPort, address: Address, table: dict[Address, Any]) -> None:
        if address in table:
            raise OSError(errno.EADDRINUSE, "Address already in use")
        table[address] = self
        self._table = table
        self.port = port
        self.address = address
        self.closed = False

    def close(self) -> None:
        if self.port.gate.allow_effect():
            self.unbind()

    def unbind(self) -> None:
        if not self.closed:
            self.closed = True
            del self._table[self.address]


class _Listener(_Socket):
    def __init__(self, port: NetworkPort, address: Address, accept: Callable[[], StreamHandler]) -> None:
        super().__init__(port, address, port.network._listeners)
        self.accept = accept


class _Datagrams(_Socket):
    def __init__(
        self, port: NetworkPort, address: Address, received: Callable[[Address, bytes], None]
    ) -> None:
        super().__init__(port, address, port.network._sockets)
        self._received = received

    def send(self, to: Address, data: bytes) -> None:
        if self.port.gate.allow_effect() and not self.closed:
            self.port.network.send_datagram(self, to, data)

    def arrive(self, source: Address, data: bytes) -> None:
        self.port.gate.enter(lambda: None if self.closed else self._received(source, data))


class NetworkPort:
    """The access of one process to the simulated network. It implements `ports.Network`."""

    def __init__(self, network: VirtualNetwork, host: str, gate: Gate) -> None:
        self.network = network
        self.host = host
        self.gate = gate

    async def listen(self, address: Address, accept: Callable[[], StreamHandler]) -> Listener:
        return _Listener(self, address, accept)

    async def datagrams(self, address: Address, received: Callable[[Address, bytes], None]) -> Datagrams:
        return _Datagrams(self, address, received)

    def connect(self, address: Address, handler: StreamHandler) -> None:
        if self.gate.allow_effect():
            self.network.connect(self, address, handler)


class VirtualNetwork:
    """The network of all hosts. Its methods also cause faults of links and streams.

    tap: a function that receives all bytes that nodes write to streams, and the end to which they are written. Default: none.
    silent: addresses that do not even refuse a connection if nothing listens there.
    stalls: for each host, the number of `stall_bulk` calls that have not ended.
    cuts_changed: whether a link was cut, healed, held or released. The reader of `cuts` resets it.
    """

    def __init__(self, loop: VirtualLoop, random: Random) -> None:
        self.loop = loop
        self.random = random
        self._defaults: dict[tuple[str, str], Link] = {}
        self._links: dict[tuple[str, str], Link] = {}
        self._listeners: dict[Address, _Listener] = {}
        self._sockets: dict[Address, _Datagrams] = {}
        self._ends: dict[_End, None] = {}
        self._down: set[str] = set()
        self.tap: Callable[[Stream, bytes], None] | None = None
        self.cuts_changed = True
        self.silent: set[Address] = set()
        self.stalls: Counter[str] = Counter()
        self._last_number = 50_000

    def port(self, host: str, gate: Gate) -> NetworkPort:
        """Create the `ports.Network` of a node that starts on `host`."""
        self._down.discard(host)
        return NetworkPort(self, host, gate)

    # -- faults

    def link(self, source: str, target: str) -> Link:
        """Return the link from one host to another. Its fields may be changed."""
        link = self._links.get((source, target))
        if link is None:
            link = self._links[source, target] = Link()
        return link

    def set_distance(self, source: str, target: str, delay_ns: int, bytes_per_s: int | None = None) -> None:
        """Set a fixed delay for packets from `source` to `target`. `restore` returns to this value."""
        self._defaults[source, target] = Link((delay_ns, delay_ns), bytes_per_s=bytes_per_s)
        self.restore(source, target)

    def restore(self, source: str, target: str) -> None:
        """Reset the delay, the losses and the speed of this link to its usual values. A cut remains."""
        link, default = self.link(source, target), self._defaults.get((source, target), Link())
        is_widened = link.bytes_per_s is not None and default.bytes_per_s is None
        link.delay_ns, link.bytes_per_s = default.delay_ns, default.bytes_per_s
        link.loss, link.doubled, link.mtu_bytes = default.loss, default.doubled, default.mtu_bytes
        link.drops_fragments = default.drops_fragments
        if is_widened:
            for end in self._ends:
                if (end.host, end.peer_host) == (source, target):
                    end.widened()

    def cut(self, source: str, target: str) -> None:
        """Let nothing pass from `source` to `target` until `heal`."""
        link = self.link(source, target)
        if not link.cut:
            link.cut = self.cuts_changed = True
            link.cut_number += 1
            number = link.cut_number
            self.loop.call_later_ns(STREAM_TIMEOUT_NS, lambda: self._time_out(source, target, number))

    def heal(self, source: str, target: str) -> None:
        link = self.link(source, target)
        if link.cut:
            link.cut, self.cuts_changed = False, True
            self._resume_streams(source, target)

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
            self._resume_streams(source, target)

    @property
    def cuts(self) -> list[tuple[str, str]]:
        """The links that let nothing pass now: source and target."""
        return [direction for direction, link in self._links.items() if link.cut or link.held]

    def _resume_streams(self, source: str, target: str) -> None:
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

    def reset_one(self, random: Random, *, is_noticed: bool) -> bool:
        """Break one open stream. Returns False if there is none.

        is_noticed: whether its other end notices that at once, or only after a timeout.
        """
        ends = [end for end in self._ends if end.is_open and end.other.is_open]
        if not ends:
            return False
        end = ends[int(random.random() * len(ends))]
        end.fail(errno.ECONNRESET, "reset")
        delay_ns = 0 if is_noticed else STREAM_TIMEOUT_NS
        self.loop.call_later_ns(delay_ns, partial(end.other.fail, errno.ECONNRESET, "reset"))
        return True

    def stall_bulk(self, host: str) -> Callable[[], None]:
        """Hold the entries and snapshots that nodes send to a host over streams, and return a function that ends this."""
        self.stalls[host] += 1

        def resume() -> None:
            self.stalls[host] -= 1
            for end in list(self._ends):
                if end.peer_host == host:
                    end.healed()

        return resume

    def _fail_streams(self, one: str, other: str, code: int, text: str) -> None:
        for end in list(self._ends):
            if {end.host, end.peer_host} == {one, other}:
                end.fail(code, text)

    def process_died(self, host: str, gate: Gate, *, silently: bool = False) -> None:
        """End the connections of a process. silently: the whole host has lost power, and closes none of them."""
        if silently:
            self._down.add(host)
        for socket in (*self._listeners.values(), *self._sockets.values()):
            if socket.port.gate is gate:
                socket.unbind()
        for end in list(self._ends):
            if end.host == host and not end.gone:
                end.process_died(silently=silently)
                if silently:
                    self.loop.call_later_ns(
                        STREAM_TIMEOUT_NS, partial(end.other.fail, errno.ETIMEDOUT, "timed out")
                    )

    def is_up(self, host: str) -> bool:
        return host not in self._down

    def _time_out(self, source: str, target: str, number: int) -> None:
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

    def connect(self, port: NetworkPort, address: Address, handler: StreamHandler) -> None:
        source, target = port.host, address[0]
        out, back = self.link(source, target), self.link(target, source)
        began_ns, retries = self.loop.now_ns, list(CONNECT_RETRIES_NS)

        def fail(when_ns: int, error: OSError) -> None:
            self.loop.call_at_ns(when_ns, lambda: port.gate.enter(lambda: handler.lost(error)))

        def attempt() -> None:
            if port.gate.crashed:
                return
            listener = self._listeners.get(address)
            is_silent = not self.is_up(target) or (listener is None and address in self.silent)
            if out.cut or back.cut or out.held or back.held or is_silent:
                if retries:
                    self.loop.call_at_ns(began_ns + retries.pop(0), attempt)
                else:
                    fail(began_ns + CONNECT_TIMEOUT_NS, TimeoutError(errno.ETIMEDOUT, "timed out"))
            elif listener is None:
                refused = ConnectionRefusedError(errno.ECONNREFUSED, "refused")
                fail(self.loop.now_ns + self.delay_ns(back), refused)
            else:
                self._accepted(port, handler, listener)

        self.loop.call_at_ns(began_ns + self.delay_ns(out), attempt)

    def _accepted(self, port: NetworkPort, handler: StreamHandler, listener: _Listener) -> None:
        """Open a stream between two kernels. The processes are notified separately."""
        there = listener.port
        mine = _End(port, handler, there.host)
        theirs = _End(there, None, port.host)
        mine.other, theirs.other = theirs, mine
        self._last_number += 1
        mine.peer, theirs.peer = f"{there.host}:{listener.address[1]}", f"{port.host}:{self._last_number}"
        self._ends[mine] = self._ends[theirs] = None
        there.gate.enter(lambda: theirs.accepted(listener.accept()))
        when_ns = self.loop.now_ns + self.delay_ns(self.link(there.host, port.host))
        # The node that connects is notified before it receives data from the other end.
        theirs._arrives_ns = when_ns
        self.loop.call_at_ns(when_ns, mine.connected)

    def send_datagram(self, sender: _Datagrams, to: Address, data: bytes) -> None:
        link = self.link(sender.port.host, to[0])
        if link.mtu_bytes is not None and len(data) > link.mtu_bytes:
            return
        if link.drops_fragments and len(data) > PACKET_BYTES:
            return
        for _ in range(2 if link.doubled and self.random.random() < link.doubled else 1):
            if not link.cut and self._send_packets(link, len(data)):
                when_ns = max(self.loop.now_ns, link.busy_until_ns) + self.delay_ns(link)
                self.loop.call_at_ns(when_ns, lambda: self._datagram_arrives(sender.address, to, data))

    def _send_packets(self, link: Link, size_bytes: int) -> bool:
        """Send the packets of a datagram, and return whether all arrive. Those of a lost datagram occupy the link too."""
        now = self.loop.now_ns
        sizes = [min(PACKET_BYTES, size_bytes - start) for start in range(0, size_bytes, PACKET_BYTES)]
        if link.bytes_per_s is not None:
            for size in sizes:
                if link.busy_until_ns > now + QUEUE_NS:
                    return False
                link.busy_until_ns = max(now, link.busy_until_ns) + size * 1_000_000_000 // link.bytes_per_s
        return not link.loss or all(self.random.random() >= link.loss for _ in sizes)

    def _datagram_arrives(self, source: Address, to: Address, data: bytes) -> None:
        link = self.link(source[0], to[0])
        socket = self._sockets.get(to)
        if link.held:
            link.waiting.append((source, to, data))
        elif socket is not None and not link.cut:
            socket.arrive(source, data)
