"""Data directories that programs with different entry types open."""

import random
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any, Final

import msgspec

from tests.raft.storage.directory import WatchedDisk
from tests.raft.storage.model import CONFIGURATION
from totora.config import Settings
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.effects import HardState, Persist
from totora.raft.node.directory.opening import Opened, open_store
from totora.raft.wire.entries import EntryCodec


class Take(msgspec.Struct, tag="Shop.take", array_like=True):
    sku: str
    count: int


class Add(msgspec.Struct, tag="Shop.add", array_like=True):
    sku: str


def codec(*kinds: Any, version: int = 1) -> EntryCodec[Any]:
    """Return the codec of a program with this version."""
    union: Any = kinds[0]
    for kind in kinds[1:]:
        union |= kind
    since = {kind: kind.since for kind in kinds if hasattr(kind, "since")}
    return EntryCodec(union, since, version)


SHOP: Final = codec(Take, Add)


def opened(disk: WatchedDisk, entries: EntryCodec[Any]) -> Opened:
    ports: Any = SimpleNamespace(disk=disk, random=random.Random(1))
    return open_store(ports, 1, CONFIGURATION, entries, Settings(segment_bytes=1 << 20))


def directory(
    entries: EntryCodec[Any] = SHOP,
    values: Sequence[object] = (Take("pear", 1), Add("plum")),
    machine_version: int = 1,
) -> WatchedDisk:
    """Return a directory in which these entries are committed."""
    disk = WatchedDisk()
    store = opened(disk, entries)
    payloads = [msgspec.msgpack.encode(value) for value in values]
    batch = Batch.build(
        Kind.ENTRIES, 1, 1, len(payloads), join_payloads(payloads), machine_version=machine_version
    )
    store.store.write([Persist(1, None, HardState(1, 1), (batch,), batch.last_index)])
    store.close()
    return disk
