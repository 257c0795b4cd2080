"""A check of all messages that leave a node: each must match the data that the disks would have after a power failure at this
moment.

The check decodes the network traffic between nodes, including handshakes. For each message it opens copies of the disks
without the unsynced writes, and compares them with the message.
"""

import random
from collections import Counter
from dataclasses import dataclass

from tests.machinery.disks import durable_copy
from totora.errors import ProtocolError
from totora.ports import Stream
from totora.raft.core.batch import Batch
from totora.raft.core.effects import HardState
from totora.raft.core.messages import (
    AppendAccepted,
    AppendEntries,
    AppendRejected,
    Message,
    ProposeAccepted,
    RequestVote,
    VoteAccepted,
    VoteRejected,
)
from totora.raft.storage.identity import Identity, read_identity
from totora.raft.storage.wal import WriteAheadLog
from totora.raft.wire import codec
from totora.raft.wire.frames import FRAME_BYTES_MAX, FrameReader
from totora.raft.wire.handshake import Hello, Refusal, Welcome, decode_answer, decode_hello
from totora.sim.env.disk import MemoryDisk
from totora.sim.world import Host, World
from totora.types import LogIndex, NodeId

__all__ = ["Kept", "Witness", "kept_by"]


@dataclass
class Kept:
    """The data of a disk after a power failure."""

    identity: Identity | None
    hard_state: HardState
    batches: list[Batch]

    @property
    def last_index(self) -> LogIndex:
        return self.batches[-1].last_index if self.batches else 0


def kept_by(disk: MemoryDisk) -> Kept:
    """Open a copy of the disk as a node would, and read all data."""
    copy = durable_copy(disk)
    if "IDENTITY" not in copy.names:
        return Kept(None, HardState(), [])
    identity = read_identity(copy)
    if not any(name.endswith(".log") for name in copy.names):
        return Kept(identity, HardState(), [])
    log = WriteAheadLog(
        copy,
        random.Random(0),
        store_id=bytes.fromhex(identity.store_id),
        configuration=identity.configuration,
        segment_bytes=64 << 10,
        may_create=False,
    )
    recovered = log.recover()
    batches: list[Batch] = []
    while (batches[-1].last_index if batches else 0) < recovered.last_index:
        batches += log.read((batches[-1].last_index if batches else 0) + 1, recovered.last_index, 1 << 20)
    return Kept(identity, recovered.hard_state, batches)


class Witness:
    """A check of all messages in one world. `seen` counts the checked messages by kind."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._hosts = {host.name: host for host in world.hosts.values()}
        self._decode = codec.Decoder().decode
        self._readers: dict[Stream, tuple[FrameReader, bool]] = {}
        self._dialled_from: dict[int, str] = {}
        self._cache: dict[NodeId, tuple[int, Kept]] = {}
        self.seen: Counter[str] = Counter()
        world.network.tap = self._tap

    # -- network traffic

    def _tap(self, end: Stream, data: bytes) -> None:
        reader = self._readers.get(end)
        if reader is None:
            reader = self._readers[end] = FrameReader(FRAME_BYTES_MAX), False
        host, peer = self._hosts[end.host], self._hosts[end.peer_host]  # type: ignore[attr-defined]
        for header, blob in reader[0].feed(data):
            greeting = self._greeting(header)
            if greeting is not None:
                self._handshake(host, greeting)
            else:
                message = self._decode(header, blob)
                self._message(host, peer, message)  # type: ignore[arg-type]

    def _greeting(self, header: memoryview) -> Hello | Welcome | Refusal | None:
        for decode in (decode_hello, decode_answer):
            try:
                return decode(header)
            except ProtocolError:
                continue
        return None

    # -- checks of the messages

    def _handshake(self, host: Host, greeting: Hello | Welcome | Refusal) -> None:
        """Check that the start was counted on disk before the handshake."""
        if isinstance(greeting, Refusal):
            return
        self.seen[type(greeting).__name__] += 1
        identity = self._kept(host).identity
        assert identity is not None, f"node {host.id} speaks, and its identity is not on disk"
        assert identity.store_id == greeting.store_id.hex(), "the identity on disk is the one that it shows"
        assert identity.incarnation >= greeting.incarnation, "a start is counted before it is shown"

    def _message(self, host: Host, peer: Host, message: Message) -> None:
        match message:
            case RequestVote():
                self._voted(host, message.term, host.id)
            case VoteAccepted():
                self._voted(host, message.term, peer.id)
            case VoteRejected() | AppendRejected():
                self._in_term(host, message.term)
            case AppendAccepted():
                self._in_term(host, message.term)
                assert self._kept(host).last_index >= message.match_index, (
                    f"node {host.id} acknowledges {message.match_index}, and its disk ends at "
                    f"{self._kept(host).last_index}"
                )
            case AppendEntries():
                self._in_term(host, message.term)
                self._committed(host, message.leader_commit)
            case ProposeAccepted():
                self._committed(host, message.first_index)
            case _:
                return
        self.seen[type(message).__name__] += 1

    def _voted(self, host: Host, term: int, candidate: NodeId) -> None:
        hard_state = self._kept(host).hard_state
        assert hard_state.current_term > term or hard_state == HardState(term, candidate), (
            f"node {host.id} gives its vote of term {term} to {candidate}, and its disk holds {hard_state}"
        )

    def _in_term(self, host: Host, term: int) -> None:
        held = self._kept(host).hard_state.current_term
        assert held >= term, f"node {host.id} speaks of term {term}, and its disk holds {held}"

    def _committed(self, host: Host, index: LogIndex) -> None:
        """Check that the same committed entry is on a majority of the disks."""
        if index == 0:
            return
        held = [self._batch_at(other, index) for other in self._hosts.values()]
        batches = [batch for batch in held if batch is not None]
        most = max((batches.count(batch) for batch in batches), default=0)
        assert most > len(held) // 2, f"{index} counts as committed, and {most} of {len(held)} disks hold it"

    def _batch_at(self, host: Host, index: LogIndex) -> Batch | None:
        batches = self._kept(host).batches
        return next((b for b in reversed(batches) if b.first_index <= index <= b.last_index), None)

    def acknowledged(self, index: LogIndex) -> None:
        """Check a response that reports the entry at `index` as committed."""
        self._committed(self._hosts[next(iter(self._hosts))], index)
        self.seen["response"] += 1

    def _kept(self, host: Host) -> Kept:
        """Return the durable data of a host. It is read again only after a change of the disk."""
        changes = host.disk.count
        known = self._cache.get(host.id)
        if known is None or known[0] != changes:
            known = self._cache[host.id] = changes, kept_by(host.disk)
        return known[1]
