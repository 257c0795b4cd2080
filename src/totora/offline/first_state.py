"""Creates the data directory of a new cluster that begins with a given state, such as that of etcd or of a SQLite file."""

import random
from collections.abc import Callable, Iterator, Mapping
from hashlib import blake2b
from pathlib import Path

import msgspec

from ..config import Settings
from ..raft.core.configuration import Configuration, Member
from ..raft.core.effects import Base
from ..raft.core.summary import LogSummary
from ..raft.system.shared_directory import shared_disk
from ..state.apply.local_machine import LocalMachine
from ..state.stored.local import LocalStored
from ..types import Address, LogIndex, NodeId
from ..version_numbers import library_version, program_of
from .restoring import start_from_snapshot


def write_first_state(
    data_dir: Path,
    id: NodeId,
    nodes: Mapping[NodeId, Address],
    local: LocalMachine,
    rules: int,
    index: LogIndex,
    origin: bytes,
    report: Callable[[int], None],
) -> None:
    """Write the state of the machine as the snapshot with which a member starts. The directory must have no files of a
    node.

    local: the state machine. If it keeps its data on disk, it must be open in this thread.
    rules: the feature level that the state needs.
    index: the log continues after this entry.
    origin: identifies the state. Members form one cluster only if they have the same origin, nodes and rules.
    report: gets the size of the state that is written so far.

    Raises ConfigurationError, StorageError, OSError. After an error no file of a node remains.
    """
    rng, members = random.SystemRandom(), sorted(nodes.items())
    # All members must compute the same cluster ID. A single member gets a new ID each time, as after any restore.
    unique = rng.randbytes(16) if len(members) == 1 else b""
    cluster_id = blake2b(
        msgspec.msgpack.encode((origin, members, index, rules, unique)), digest_size=16
    ).digest()
    configuration = Configuration(
        tuple(Member(id, *address) for id, address in members), frozenset(nodes), cluster_id=cluster_id
    )
    summary = LogSummary(configuration)
    summary.configurations = [(index, configuration)]
    summary.machine_version = library_version(rules) | program_of(local.signature.version)
    summary.rules = rules
    local.time.use_version(summary.machine_version)
    if isinstance(local, LocalStored):
        state = local.stored_state.capture_snapshot(index, 0)
    else:
        state = local.state.capture()

    def pieces() -> Iterator[bytes]:
        for piece in state.pieces():
            report(state.size_bytes)
            if piece.data:
                yield piece.data

    disk, base = shared_disk(data_dir), Base(index, 1, summary)
    start_from_snapshot(disk, rng, Settings().segment_bytes, id, base, pieces(), local.codec.types)
