"""Transfer of snapshots between nodes: in chunks, a few at a time, and with a limited rate.

    Fetch -> RequestChunk -> ChunkAccepted -> written -> RequestChunk ... -> the whole file is written and verified
    SendChunk -> its time comes -> read -> ChunkAccepted

The receiver requests only what it can write, so no queue grows. After a broken connection it continues where it was, also with
another node that has the same file.
"""

from collections import deque
from collections.abc import Callable, Set
from dataclasses import dataclass
from typing import Final, Protocol

from ...config import UDP_MESSAGE_BYTES, Settings
from ...ports import Clock
from ...types import FAR_NS, NodeId
from ..core.messages import ChunkAccepted, ChunkRejected, Message, RequestChunk
from ..core.raft import Raft
from ..core.summary import LogSummary, Snapshot

CHUNK_WINDOW: Final = 4
"""The maximum number of chunks that are requested, or received and not yet written. It limits the memory of a download."""

STUCK_TIMEOUTS: Final = 10
"""The number of election timeouts without a chunk after which a snapshot download may switch to another node or
file.
"""

REPEAT_FACTOR_MAX: Final = 16
"""The wait before a stuck download repeats its requests grows by at most this factor."""

CHUNKS_WAITING_MAX: Final = 256
"""The maximum number of requested snapshot chunks that wait to be sent. All members together request fewer at a
time.
"""


@dataclass(slots=True)
class _RequestedChunk:
    """A requested chunk of a snapshot. `asked_ns` is when the request was last sent, or -1 if it must be sent."""

    offset: int
    asked_ns: int = -1


class Download:
    """The download of one snapshot file from a peer.

    chunk_bytes: the size of a chunk. After a loss, smaller ones are requested.
    stuck_ns: the download counts as stuck if nothing arrives for this time.
    retransmit_ns: the time after which an unanswered request is sent again, or 0 if the network loses no messages.
    kept_bytes: how much of the file is written, from its beginning.
    """

    def __init__(
        self,
        next_request_id: Callable[[], int],
        chunk_bytes: int,
        stuck_ns: int,
        *,
        retransmit_ns: int = 0,
    ) -> None:
        self._next_request_id = next_request_id
        self._chunk_bytes = self._full_chunk_bytes = chunk_bytes
        self._stuck_ns = stuck_ns
        self._retransmit_ns = retransmit_ns
        self.snapshot: Snapshot | None = None
        self.peer: NodeId | None = None
        self.kept_bytes = 0
        self._asked: dict[int, _RequestedChunk] = {}
        self._arrived: dict[int, bytes] = {}
        self._keeping = False
        self._moved_ns = 0
        self._silent_since_ns = 0
        self._repeat_factor = 1
        self._corrupt: tuple[Snapshot, int] | None = None

    def begin(self, peer: NodeId, snapshot: Snapshot, now: int) -> None:
        """Download this file from this peer, or continue the download. Another file that is being received or verified is
        finished first.
        """
        if self.is_working(now) or (
            self._corrupt is not None and self._corrupt[0] == snapshot and now < self._corrupt[1]
        ):
            return
        if snapshot != self.snapshot:
            self.end()
        if peer != self.peer:
            # The backoff for repeated requests (`_repeat_factor`) is not reset, because chunks from the former peer may
            # still congest this node's network link.
            self._asked.clear()
        if not self._asked:
            self._silent_since_ns = now
        elif now - self._silent_since_ns >= self._repeat_factor * self._stuck_ns:
            # The chunks may only be slow. Duplicates would then congest the network, so each repetition waits longer.
            self._silent_since_ns, self._repeat_factor = now, min(4 * self._repeat_factor, REPEAT_FACTOR_MAX)
            for asked in self._asked.values():
                asked.asked_ns = -1  # `outgoing` sends the request again.
        self.snapshot, self.peer, self._moved_ns = snapshot, peer, now

    @property
    def is_whole(self) -> bool:
        """Whether the file is complete, and is being verified."""
        return self.snapshot is not None and self.kept_bytes == self.snapshot.size_bytes

    @property
    def has_repeated(self) -> bool:
        """Whether requests were repeated, so that duplicate chunks may be on their way."""
        return self._repeat_factor > 1

    def is_working(self, now: int) -> bool:
        """Whether a file is arriving, however slowly, or is complete and being verified."""
        return self.is_whole or (self.peer is not None and now - self._moved_ns < self._stuck_ns)

    def end(self) -> None:
        """Forget the current download, whether it has succeeded or not."""
        self.snapshot = self.peer = None
        self._chunk_bytes = self._full_chunk_bytes
        self.kept_bytes = 0
        self._asked.clear()
        self._arrived.clear()
        self._keeping = False

    def mark_corrupt(self, snapshot: Snapshot, now: int) -> None:
        """End the download of a file that has arrived damaged, and do not download it again for a while."""
        self._corrupt = snapshot, now + self._stuck_ns
        self._repeat_factor = 1
        self.end()

    def link_lost(self, peer: NodeId) -> None:
        """Forget the requests to a disconnected peer. The next peer that offers the same file gets them."""
        if peer == self.peer:
            self.peer, self._repeat_factor = None, 1
            self._asked.clear()

    def outgoing(self, now: int) -> list[RequestChunk]:
        """Return the requests for chunks to send to the peer now.

        On a network that loses nothing, each chunk is requested once. Otherwise a slow connection would carry everything twice.
        On a network that loses messages, a repeated request has the same ID, so a response to any copy counts.
        """
        snapshot = self.snapshot
        if snapshot is None:
            return []
        self._shrink_after_loss(now)
        in_flight = {asked.offset for asked in self._asked.values()} | self._arrived.keys()
        if self._keeping:
            in_flight.add(self.kept_bytes)
        end = min(snapshot.size_bytes, self.kept_bytes + CHUNK_WINDOW * self._chunk_bytes)
        for offset in range(self.kept_bytes, end, self._chunk_bytes):
            if offset not in in_flight:
                self._asked[self._next_request_id()] = _RequestedChunk(offset)
        calls = []
        for request_id, asked in self._asked.items():
            if asked.asked_ns < 0 or (self._retransmit_ns and now >= asked.asked_ns + self._retransmit_ns):
                asked.asked_ns = now
                size_bytes = min(self._chunk_bytes, snapshot.size_bytes - asked.offset)
                calls.append(RequestChunk(request_id, snapshot, asked.offset, size_bytes))
        return calls

    def _shrink_after_loss(self, now: int) -> None:
        """Request the rest of the file in small chunks, because large datagrams may not fit into the queue of the link."""
        # Do not change the chunk size during a write: the new offsets count from `kept_bytes`, which the write will
        # change.
        if self._chunk_bytes > UDP_MESSAGE_BYTES and not self._keeping and now >= self.deadline():
            self._chunk_bytes = UDP_MESSAGE_BYTES
            self._asked.clear()
            self._arrived.clear()

    def accepted(self, request_id: int, data: bytes, now: int) -> None:
        """Keep a received chunk until it can be written. One that is not awaited or has the wrong size is ignored."""
        self._silent_since_ns = now
        asked = self._asked.pop(request_id, None)
        if asked is not None and self.snapshot is not None:
            size_bytes = min(self._chunk_bytes, self.snapshot.size_bytes - asked.offset)
            if len(data) == size_bytes:
                self._arrived[asked.offset] = data
                self._moved_ns = now

    def rejected(self, request_id: int) -> bool:
        """End the download, because the peer no longer has the file.

        Returns False, and changes nothing, if the rejected request is no longer awaited.
        """
        if self._asked.pop(request_id, None) is None:
            return False
        self.end()
        return True

    def to_keep(self) -> tuple[Snapshot, int, bytes] | None:
        """Take the next received chunk to write, as (snapshot, offset, data).

        Returns None if it has not arrived, or while another chunk is being written.
        """
        if self.snapshot is None or self._keeping or self.kept_bytes not in self._arrived:
            return None
        self._keeping = True
        return self.snapshot, self.kept_bytes, self._arrived.pop(self.kept_bytes)

    def kept(self, snapshot: Snapshot, end: int, now: int) -> bool:
        """Record that the file is written up to the offset `end`. Returns whether it is complete."""
        if snapshot != self.snapshot:
            return False
        self.kept_bytes, self._keeping, self._moved_ns = end, False, now
        if self.is_whole:
            self._repeat_factor = 1
        return self.is_whole

    def deadline(self) -> int:
        """Return when an unanswered request for a chunk must be repeated, or FAR_NS if there is none to repeat."""
        if not self._retransmit_ns:
            return FAR_NS
        return min((asked.asked_ns + self._retransmit_ns for asked in self._asked.values()), default=FAR_NS)


class ChunkQueue:
    """Chunks that peers have requested, in their order. All together are limited to `bytes_per_s`."""

    def __init__(self, bytes_per_s: int) -> None:
        self._bytes_per_s = bytes_per_s
        self._waiting: deque[tuple[NodeId, RequestChunk]] = deque()
        self._free_ns = 0

    def ask(self, peer: NodeId, call: RequestChunk) -> None:
        """Queue a peer's request for a chunk, unless the same request is already waiting or the queue is full."""
        if len(self._waiting) < CHUNKS_WAITING_MAX and (peer, call) not in self._waiting:
            self._waiting.append((peer, call))

    def link_lost(self, peer: NodeId) -> None:
        self._waiting = deque((to, call) for to, call in self._waiting if to != peer)

    def deadline(self) -> int:
        """Return when the rate limit allows the next chunk, or FAR_NS if none waits."""
        return self._free_ns if self._waiting else FAR_NS

    def due(self, now: int) -> list[tuple[NodeId, RequestChunk]]:
        """Remove and return the requests for chunks that the rate limit allows to be answered now."""
        due = []
        while self._waiting and now >= self._free_ns:
            peer, call = self._waiting.popleft()
            self._free_ns = max(now, self._free_ns) + call.size_bytes * 1_000_000_000 // self._bytes_per_s
            due.append((peer, call))
        return due


class SnapshotHandler(Protocol):
    """Reads and writes snapshot files for `SnapshotTransfers`. Its methods must not call back."""

    def send(self, peer: NodeId, message: Message, /) -> object: ...

    def read_chunk(self, peer: NodeId, call: RequestChunk) -> None:
        """Read a chunk of a snapshot, then call `SnapshotTransfers.chunk_read`."""
        ...

    def keep_chunk(self, snapshot: Snapshot, offset: int, data: bytes) -> None:
        """Write a chunk of a download; offset 0 begins a new file. Then call `SnapshotTransfers.chunk_kept`."""
        ...

    def keep_snapshot(self, snapshot: Snapshot) -> None:
        """Verify a completely downloaded file and make it durable, then call `SnapshotTransfers.snapshot_kept`."""
        ...


class SnapshotTransfers:
    """Downloads and sends the snapshots of one node.

    linked: the peers that can be reached. fetched: called with a complete snapshot, and its summary of the log.
    """

    def __init__(
        self,
        raft: Raft,
        handler: SnapshotHandler,
        settings: Settings,
        clock: Clock,
        linked: Set[NodeId],
        next_request_id: Callable[[], int],
        fetched: Callable[[Snapshot, LogSummary], None],
    ) -> None:
        self._raft = raft
        self._handler = handler
        self._clock = clock
        self._linked = linked
        self._fetched = fetched
        self._next_request_id = next_request_id
        self._fetching = Download(
            next_request_id,
            settings.chunk_bytes,
            STUCK_TIMEOUTS * settings.election_max_ns,
            retransmit_ns=settings.retransmit_ns,
        )
        self._sending = ChunkQueue(settings.snapshot_rate_bytes)
        self._steps = 1
        """A counter that rises while a download advances. `RequestChunk` reports it to the leader."""
        self.active = False
        """Whether a transfer may be in progress. If not, `deadline` and `expire` need not be called."""

    # -- downloading

    @property
    def fetching(self) -> tuple[Snapshot, int] | None:
        """The file that is being downloaded, and how much of it is written."""
        snapshot = self._fetching.snapshot
        return None if snapshot is None else (snapshot, self._fetching.kept_bytes)

    def fetch(self, peer: NodeId, snapshot: Snapshot) -> None:
        """Begin or continue to download the snapshot that a leader offers. The offer is repeated until it is installed.

        While this node is busy with a file, it answers each offer with a request for 0 bytes. So the leader knows that
        it has to wait, and whether the download advances.
        """
        if peer not in self._linked:
            return  # The offer may be the last one of a dead leader. Waiting for it would keep out the next leader's file.
        self.active = True
        now = self._clock.now_ns()
        self._fetching.begin(peer, snapshot, now)
        self._advance()
        if self._fetching.is_working(now):
            # Verifying the complete file reports no progress, so each offer during that time counts as a step of the
            # download.
            self._steps += self._fetching.is_whole
            self._handler.send(peer, RequestChunk(self._next_request_id(), snapshot, self._steps, 0))

    def accepted(self, request_id: int, data: bytes) -> None:
        # Even a duplicate chunk counts as progress, because the needed chunks are queued behind it.
        self._steps += self._fetching.has_repeated
        self._fetching.accepted(request_id, data, self._clock.now_ns())
        self._advance()

    def rejected(self, request_id: int) -> None:
        """End the download, because the peer no longer has the file. The leader will offer another one."""
        self._fetching.rejected(request_id)

    def chunk_kept(self, snapshot: Snapshot, end: int) -> None:
        """Continue the download after `SnapshotHandler.keep_chunk` has written the file up to the offset `end`."""
        self._steps += 1
        if self._fetching.kept(snapshot, end, self._clock.now_ns()):
            self._handler.keep_snapshot(snapshot)
        else:
            self._advance()

    def snapshot_kept(self, snapshot: Snapshot, summary: LogSummary | None) -> None:
        """Finish a download after `SnapshotHandler.keep_snapshot`, and install the snapshot if it is valid.

        summary: the summary of the log from the verified and durable file, or None if the file is damaged.
        """
        if summary is None:
            self._fetching.mark_corrupt(snapshot, self._clock.now_ns())
        else:
            self._fetching.end()
            self._fetched(snapshot, summary)

    def end(self, snapshot: Snapshot) -> None:
        """End the download of this file, complete or not, without installing it. That of another file continues."""
        if snapshot == self._fetching.snapshot:
            self._fetching.end()

    def _advance(self) -> None:
        fetching = self._fetching
        if (chunk := fetching.to_keep()) is not None:
            self._handler.keep_chunk(*chunk)
        if fetching.peer is not None and fetching.peer in self._linked:
            for call in fetching.outgoing(self._clock.now_ns()):
                self._handler.send(fetching.peer, call)

    # -- sending

    def asked(self, peer: NodeId, call: RequestChunk) -> None:
        self.active = True
        self._sending.ask(peer, call)
        self._send_due()

    def chunk_read(self, peer: NodeId, call: RequestChunk, data: bytes | None) -> None:
        """Send the chunk that `SnapshotHandler.read_chunk` has read. `data` is None if this node lacks the file."""
        term, leader_id = self._raft.current_term, self._raft.leader_id
        if data is None:
            self._handler.send(peer, ChunkRejected(term, leader_id, call.request_id))
        else:
            self._handler.send(peer, ChunkAccepted(term, leader_id, call.request_id, data))

    def _send_due(self) -> None:
        for peer, call in self._sending.due(self._clock.now_ns()):
            self._handler.read_chunk(peer, call)

    # -- links and time

    def link_lost(self, peer: NodeId) -> None:
        self._fetching.link_lost(peer)
        self._sending.link_lost(peer)

    def deadline(self) -> int:
        """Return when to call `expire` next, to repeat a request for a chunk or to send a chunk. This also updates
        `active`.
        """
        when = min(self._fetching.deadline(), self._sending.deadline())
        self.active = when < FAR_NS or self._fetching.snapshot is not None
        return when

    def expire(self, now: int) -> None:
        self._advance()
        self._send_due()
