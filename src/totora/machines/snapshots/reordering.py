"""Notices that `prepare()` has changed only the order of lists after a restore, as it does if it sorts a heap.

That order then differs from the one on replicas that have not restarted. So the object no longer compares those
attributes, and its snapshots pass their names on. That includes fields which are still equal in all items, because a
later command may change one of them.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from itertools import pairwise
from typing import Final

import msgspec

from ...errors import SnapshotFailed
from ..encoding.state import PART
from ..own import is_ready_made
from ..replicated import Replicated, prepare
from .capture import Capture
from .cycles import MARKER

__all__ = ["REORDERED", "decode_reordered", "encode_reordered", "prepare_restored"]

REORDERED: Final = "~"
"""The prefix of the names. They are stored like `corrections`, so that earlier releases ignore them."""


def encode_reordered(name: str, replica: Replicated) -> bytes:
    """The part of a snapshot for the object with this name."""
    text = msgspec.json.encode(sorted(replica.__totora__.reordered)).decode()
    return msgspec.msgpack.encode((name, REORDERED + text, None))


def decode_reordered(stored: str) -> set[str]:
    """The names in the part with this attribute name."""
    return msgspec.json.decode(stored.removeprefix(REORDERED), type=set[str])


def prepare_restored(name: str, replica: Replicated) -> None:
    """Call `prepare()` of an object that has just got its stored state."""
    objects = {name: replica}
    has_own = type(replica).prepare is not Replicated.prepare and not is_ready_made(type(replica))
    before = _parts(objects) if has_own else []
    prepare(replica)
    if before and (after := _parts(objects)) != before:
        names = {PART.decode(part)[1] for part in (set(before) ^ set(after)) - {MARKER}}
        before, after = _only(names, before), _only(names, after)
        with suppress(SnapshotFailed):
            changed = _differing(objects, before, after, is_ordered=True)
            replica.__totora__.reordered |= changed - _differing(objects, before, after, is_ordered=False)


def _parts(objects: Mapping[str, Replicated]) -> list[bytes]:
    try:
        return list(Capture(objects).parts())
    except SnapshotFailed:  # The next checkpoint reports a state that cannot be saved.
        return []


def _only(names: set[str], parts: list[bytes]) -> list[bytes]:
    """The parts of the attributes with these stored names. A marker belongs to the next part."""
    return [
        part
        for part, following in pairwise([*parts, b""])
        if PART.decode(following if part == MARKER else part)[1] in names
    ]


def _differing(objects: Mapping[str, Replicated], *snapshots: list[bytes], is_ordered: bool) -> set[str]:
    """The stored names of the attributes whose checksums differ between two snapshots."""
    one, other = (Capture(objects, is_ordered=is_ordered).verify_all(parts).sums for parts in snapshots)
    return {str(path[1]) for path, sums in one.items() if sums != other.get(path)}
