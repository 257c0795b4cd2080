"""Creates the data directory of a new cluster whose objects begin with a given state, for example one imported from etcd."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Mapping
from hashlib import blake2b
from pathlib import Path
from typing import Final

import msgspec

from ...config import Settings
from ...raft.api.machine_api import codec_of
from ...raft.core.configuration import Configuration, Member
from ...raft.core.effects import Base
from ...raft.core.rules import Rule
from ...raft.core.summary import LogSummary
from ...raft.core.version_numbers import library_version, program_of
from ...raft.storage.restoring import start_from_snapshot
from ...raft.system.shared_directory import shared_disk
from ...types import Address, LogIndex, NodeId
from ..node.apply.local import LocalObjects
from ..objects import Objects

_NEEDED_RULES: Final = Rule.ETCD_PEER_URLS.value
"""The latest rules that have changed what a first state contains.

With the latest rules of this release, members could neither form one cluster with those of the release before it, nor go back.
"""


def write_first_state(
    data_dir: Path,
    id: NodeId,
    nodes: Mapping[NodeId, Address],
    objects: Objects,
    index: LogIndex,
    origin: bytes,
    report: Callable[[int], None],
) -> None:
    """Write the state of the objects as the snapshot with which a member starts. The directory must have no files of a node.

    index: the log continues after this entry.
    origin: identifies the state. Members form one cluster only if they have the same origin and nodes.
    report: gets the size of the state that is written so far.

    Raises ConfigurationError, StorageError, OSError. After an error no file of a node remains.
    """
    rng, members = random.SystemRandom(), sorted(nodes.items())
    # Other members must find the same ID. A single one gets a new ID each time, as after any restore.
    unique = rng.randbytes(16) if len(members) == 1 else b""
    cluster_id = blake2b(
        msgspec.msgpack.encode((origin, members, index, _NEEDED_RULES, unique)), digest_size=16
    ).digest()
    configuration = Configuration(
        tuple(Member(id, *address) for id, address in members), frozenset(nodes), cluster_id=cluster_id
    )
    summary = LogSummary(configuration)
    summary.configurations = [(index, configuration)]
    summary.machine_version = library_version(_NEEDED_RULES) | program_of(objects.signature.version)
    summary.rules = _NEEDED_RULES
    codec = codec_of(None, objects.signature)
    local = LocalObjects(objects, codec, objects.signature)
    local.time.use_version(summary.machine_version)
    state = local.state.capture()

    def pieces() -> Iterator[bytes]:
        for piece in state.pieces():
            report(state.size_bytes)
            if piece.data:
                yield piece.data

    disk, base = shared_disk(data_dir), Base(index, 1, summary)
    start_from_snapshot(disk, rng, Settings().segment_bytes, id, base, pieces(), codec.types)
