"""Tests of the transfer of snapshots: in pieces, with limits for their number and rate, and continued after an interruption."""

from collections.abc import Iterator
from itertools import count
from typing import Final

from totora.config import CHUNK_BYTES, Settings
from totora.raft.core.configuration import Configuration, Member
from totora.raft.core.messages import ChunkAccepted, ChunkRejected, Message, RequestChunk
from totora.raft.core.summary import LogSummary, Snapshot
from totora.raft.session.engine import Engine
from totora.raft.session.snapshots import (
    CHUNK_WINDOW,
    CHUNKS_WAITING_MAX,
    STUCK_TIMEOUTS,
    ChunkQueue,
    Download,
    SnapshotTransfers,
)
from totora.types import FAR_NS, NodeId

from .cluster import MS, Clock, Cluster, S

SIZE: Final = 10 * CHUNK_BYTES + 5
FILE: Final = Snapshot(9, 1, SIZE, b"file")
OTHER: Final = Snapshot(12, 1, SIZE, b"other")


class EffectHandler:
    """An EffectHandler that records messages, reads and writes of one node."""

    def __init__(self) -> None:
        self.sent: list[tuple[NodeId, Message]] = []
        self.read: list[tuple[NodeId, RequestChunk]] = []
        self.written: list[tuple[Snapshot, int, int]] = []
        self.whole: list[Snapshot] = []

    def send(self, peer: NodeId, message: Message) -> None:
        self.sent.append((peer, message))

    def read_chunk(self, peer: NodeId, call: RequestChunk) -> None:
        self.read.append((peer, call))

    def keep_chunk(self, snapshot: Snapshot, offset: int, data: bytes) -> None:
        self.written.append((snapshot, offset, len(data)))

    def keep_snapshot(self, snapshot: Snapshot) -> None:
        self.whole.append(snapshot)

    def calls(self) -> list[tuple[NodeId, RequestChunk]]:
        """Return the chunks that were requested since the last call."""
        sent, self.sent = self.sent, []
        return [(to, call) for to, call in sent if isinstance(call, RequestChunk) and call.size_bytes]

    def is_at_work(self) -> bool:
        """Return whether the leader was told about a running transfer since the last call."""
        sent, self.sent = self.sent, []
        return any(isinstance(call, RequestChunk) and not call.size_bytes for _, call in sent)


class Node:
    """A snapshot carrier. The test decides when its pieces arrive and are written."""

    def __init__(self, settings: Settings | None = None) -> None:
        self.handler = EffectHandler()
        self.clock = Clock()
        self.linked = {2, 3}
        self.fetched: list[tuple[Snapshot, LogSummary]] = []
        raft = Cluster(1).engine(1).raft
        numbers = count(1)
        self.transfers = SnapshotTransfers(
            raft,
            self.handler,
            settings or Settings(),
            self.clock,
            self.linked,
            lambda: next(numbers),
            lambda snapshot, summary: self.fetched.append((snapshot, summary)),
        )

    def arrive(self, call: RequestChunk) -> None:
        self.transfers.accepted(call.request_id, bytes(call.size_bytes))

    def write(self) -> None:
        """Complete the pending write of a piece."""
        snapshot, offset, size_bytes = self.handler.written[-1]
        self.transfers.chunk_kept(snapshot, offset + size_bytes)


def summary() -> LogSummary:
    return LogSummary(Configuration((Member(1, "host", 1),), frozenset((1,))))


# -- receiving


def test_chunk_requests_are_windowed() -> None:
    """Pieces that have arrived but are not written count, so memory is limited. Each completed write allows another request."""
    node = Node()
    node.transfers.fetch(2, FILE)
    asked = node.handler.calls()
    assert [(peer, call.offset) for peer, call in asked] == [
        (2, n * CHUNK_BYTES) for n in range(CHUNK_WINDOW)
    ]
    for _, call in asked:
        node.arrive(call)
    assert node.handler.calls() == []
    assert node.handler.written == [(FILE, 0, CHUNK_BYTES)]
    assert node.transfers.fetching == (FILE, 0)
    node.write()
    assert [call.offset for _, call in node.handler.calls()] == [CHUNK_WINDOW * CHUNK_BYTES]
    assert node.handler.written[-1] == (FILE, CHUNK_BYTES, CHUNK_BYTES)
    assert node.transfers.fetching == (FILE, CHUNK_BYTES)


def test_late_offer_of_a_lost_leader_does_not_keep_out_the_next() -> None:
    node = Node()
    node.linked.remove(2)
    node.transfers.link_lost(2)
    node.transfers.fetch(2, FILE)
    node.transfers.fetch(3, OTHER)
    assert {(peer, call.snapshot) for peer, call in node.handler.calls()} == {(3, OTHER)}


def whole(node: Node) -> Iterator[tuple[NodeId, RequestChunk]]:
    """Yield each request for a piece, then let the piece arrive and be written. The order differs from that in the file."""
    calls = node.handler.calls()
    while calls:
        yield calls[-1]
        node.arrive(calls.pop()[1])
        while node.handler.written and node.transfers.fetching is not None and not node.handler.whole:
            before = len(node.handler.written)
            node.write()
            if len(node.handler.written) == before:
                break
        calls += node.handler.calls()


def test_file_is_written_in_order_and_reported_when_complete() -> None:
    """The core learns of the file only after it is complete and verified."""
    node = Node()
    node.transfers.fetch(2, FILE)
    sizes = {call.offset: call.size_bytes for _, call in whole(node)}
    assert sum(sizes.values()) == SIZE
    assert [offset for _, offset, _ in node.handler.written] == sorted(sizes)
    assert node.handler.whole == [FILE]
    assert node.fetched == []
    received = summary()
    node.transfers.snapshot_kept(FILE, received)
    assert node.fetched == [(FILE, received)]
    assert node.transfers.fetching is None


def test_invalid_file_is_not_installed() -> None:
    """The leader offers a snapshot again.

    Another one is requested immediately, the same one after some time and from the beginning.
    """
    node = Node()
    node.transfers.fetch(2, FILE)
    for _ in whole(node):
        pass
    node.transfers.snapshot_kept(FILE, None)
    assert (node.fetched, node.transfers.fetching) == ([], None)
    node.transfers.fetch(2, FILE)
    assert node.handler.calls() == []
    node.transfers.fetch(2, OTHER)
    assert node.transfers.fetching == (OTHER, 0)
    node.handler.calls()
    node.clock.now += STUCK_NS
    node.transfers.fetch(2, FILE)
    assert node.handler.calls()[0][1].offset == 0


def test_transfer_resumes_after_reconnect() -> None:
    """The transfer continues with the same peer, or with another one that has the same file."""
    for other in (2, 3):
        node = Node()
        node.transfers.fetch(2, FILE)
        asked = node.handler.calls()
        node.arrive(asked[0][1])
        node.linked.discard(2)
        node.transfers.link_lost(2)
        node.write()
        assert node.handler.calls() == [], "there is nobody to ask"
        node.linked.add(2)
        node.transfers.fetch(other, FILE)
        again = node.handler.calls()
        assert {peer for peer, _ in again} == {other}
        assert [call.offset for _, call in again] == [n * CHUNK_BYTES for n in range(1, CHUNK_WINDOW + 1)]
        node.arrive(asked[1][1])
        assert len(node.handler.written) == 1, "an answer on the old link is none to the new question"


STUCK_NS: Final = STUCK_TIMEOUTS * Settings().election_max_ns


def test_new_offer_does_not_interrupt_transfer() -> None:
    """If no more pieces arrive, the new snapshot is requested from its beginning."""
    node = Node()
    node.transfers.fetch(2, FILE)
    first = node.handler.calls()
    node.transfers.fetch(3, OTHER)
    node.transfers.fetch(3, FILE)
    assert node.handler.calls() == []
    node.arrive(first[0][1])
    node.clock.now += STUCK_NS
    node.write()
    node.handler.calls()
    node.transfers.fetch(3, OTHER)
    assert node.transfers.fetching == (FILE, CHUNK_BYTES)
    node.clock.now += STUCK_NS
    node.transfers.fetch(3, OTHER)
    assert node.transfers.fetching == (OTHER, 0)
    assert {(peer, call.snapshot) for peer, call in node.handler.calls()} == {(3, OTHER)}
    node.transfers.chunk_kept(FILE, CHUNK_BYTES)
    assert node.transfers.fetching == (OTHER, 0), "what is written of the former one counts for nothing"


def test_reliable_link_requests_chunk_once() -> None:
    """Otherwise every chunk would be sent twice over a slow connection, which would stay overloaded."""
    node = Node()
    node.transfers.fetch(2, FILE)
    asked = node.handler.calls()
    for seconds in range(10):
        assert node.transfers.deadline() == FAR_NS
        node.clock.now += S
        node.transfers.fetch(2, FILE)
        node.transfers.expire(node.clock.now)
        assert node.handler.calls() == [], seconds
    node.arrive(asked[0][1])
    assert node.handler.written == [(FILE, 0, CHUNK_BYTES)]


def test_stalled_transfer_retries_with_same_ids() -> None:
    """A response to either request counts."""
    node = Node()
    node.transfers.fetch(2, FILE)
    asked = node.handler.calls()
    node.clock.now += STUCK_NS
    node.transfers.fetch(2, FILE)
    assert node.handler.calls() == asked


def test_missing_chunk_is_requested_again() -> None:
    """If messages can be lost, the request is soon repeated with the same number. A response of the wrong size is ignored.

    Only the first loss leads to new requests, which are for smaller chunks.
    """
    settings = Settings(transport="udp")
    node = Node(settings)
    node.transfers.fetch(2, FILE)
    assert {call.size_bytes for _, call in node.handler.calls()} == {32 << 10}
    assert node.transfers.deadline() == settings.retransmit_ns
    node.clock.now = node.transfers.deadline()
    node.transfers.expire(node.clock.now)
    asked = node.handler.calls()
    assert {call.size_bytes for _, call in asked} == {8 << 10}
    node.transfers.accepted(asked[0][1].request_id, b"short")
    ((_, again),) = node.handler.calls()
    assert again.offset == 0
    node.arrive(asked[1][1])
    node.clock.now = node.transfers.deadline()
    node.transfers.expire(node.clock.now)
    assert [call for _, call in node.handler.calls()] == [*(call for _, call in asked[2:]), again]


def test_leader_is_notified_of_verification() -> None:
    """The node reports this with each offer, also while the file is verified and no chunk is requested.

    It reports nothing if no more pieces arrive.
    """
    node = Node()
    node.transfers.fetch(2, FILE)
    assert node.handler.is_at_work()
    node.clock.now += STUCK_NS - 1
    node.transfers.fetch(3, OTHER)
    assert node.handler.is_at_work(), "this file comes first"
    node = Node()
    node.transfers.fetch(2, FILE)
    for _ in whole(node):
        pass
    assert node.handler.whole == [FILE]
    node.clock.now += 100 * STUCK_NS
    node.transfers.fetch(3, OTHER)
    assert node.handler.is_at_work()
    assert node.transfers.fetching == (FILE, SIZE)
    node.transfers.snapshot_kept(FILE, None)
    node.transfers.fetch(2, FILE)
    assert not node.handler.is_at_work(), "it is damaged there"


def test_transfer_aborts_if_source_file_is_gone() -> None:
    """The leader offers another snapshot. A response to an old request changes nothing."""
    node = Node()
    node.transfers.fetch(2, FILE)
    asked = node.handler.calls()
    node.transfers.rejected(4_711)
    assert node.transfers.fetching == (FILE, 0)
    node.transfers.rejected(asked[0][1].request_id)
    assert node.transfers.fetching is None
    assert node.transfers.deadline() == FAR_NS
    node.arrive(asked[1][1])
    assert node.handler.written == []


# -- sending


def test_chunks_are_rate_limited() -> None:
    """The pieces are sent in the order of the requests, the first one immediately."""
    node = Node(Settings(snapshot_rate_bytes=10 * CHUNK_BYTES))
    calls = [RequestChunk(n, FILE, n * CHUNK_BYTES, CHUNK_BYTES) for n in range(4)]
    for peer, call in zip((2, 3, 2, 3), calls, strict=True):
        node.transfers.asked(peer, call)
    assert node.handler.read == [(2, calls[0])]
    for n in range(1, 4):
        assert node.transfers.deadline() == n * 100 * MS
        node.clock.now = node.transfers.deadline()
        node.transfers.expire(node.clock.now)
        assert len(node.handler.read) == n + 1
    node.clock.now += S
    node.transfers.asked(2, calls[0])
    assert len(node.handler.read) == 5, "what was not used is not saved up, and not owed"


def test_chunk_request_gets_data_or_refusal() -> None:
    """The refusal means that the file does not exist."""
    node = Node()
    call = RequestChunk(7, FILE, 0, 5)
    node.transfers.chunk_read(2, call, b"bytes")
    node.transfers.chunk_read(3, call, None)
    assert node.handler.sent == [
        (2, ChunkAccepted(0, None, 7, b"bytes")),
        (3, ChunkRejected(0, None, 7)),
    ]


def test_queued_chunks_are_bounded_and_dropped_with_link() -> None:
    """A peer that requests more pieces must repeat the request."""
    sending = ChunkQueue(CHUNK_BYTES)
    for n in range(CHUNKS_WAITING_MAX + 5):
        sending.ask(2 + n % 2, RequestChunk(n, FILE, 0, CHUNK_BYTES))
    sending.link_lost(2)
    left = [sending.due(sending.deadline())[0] for _ in range(CHUNKS_WAITING_MAX // 2)]
    assert {peer for peer, _ in left} == {3}
    assert sending.deadline() == FAR_NS


# -- snapshots in the engine


def test_engine_routes_chunks() -> None:
    """The pieces go from the message of a peer to the file, and back."""
    cluster = Cluster(3)
    engine: Engine = cluster.engine(1)
    handler = EffectHandler()
    engine.snapshots._handler = handler
    engine.snapshots.fetch(2, FILE)
    (_, call), *_ = handler.calls()
    engine.message(2, ChunkAccepted(1, None, call.request_id, bytes(CHUNK_BYTES)))
    assert handler.written == [(FILE, 0, CHUNK_BYTES)]
    assert engine.deadline() <= engine.snapshots.deadline()
    engine.link_lost(2)
    engine.link_up(2, bytes([2]) * 16)
    engine.snapshots.fetch(2, FILE)
    again = [call for _, call in handler.calls()]
    assert [call.offset for call in again] == [n * CHUNK_BYTES for n in range(1, CHUNK_WINDOW)]
    engine.message(2, ChunkRejected(1, None, again[0].request_id))
    assert engine.snapshots.fetching is None
    engine.message(3, RequestChunk(5, FILE, 0, 100))
    assert [peer for peer, _ in handler.read] == [3]


def test_unsolicited_chunk_is_dropped() -> None:
    """An earlier process of the node requested it."""
    fetching = Download(lambda: 1, CHUNK_BYTES, S)
    fetching.accepted(1, b"x", 0)
    assert fetching.outgoing(0) == []
    assert fetching.to_keep() is None
    assert not fetching.kept(FILE, 1, 0)
