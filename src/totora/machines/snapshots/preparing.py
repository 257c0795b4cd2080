"""Calls `prepare()` after a restore, and keeps it from changing the stored state.

Replicas that have not restarted do not call it. So whatever it changes in annotated attributes would differ between
replicas, and is undone (docs/design/restored-state.md).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Set
from itertools import pairwise
from types import CodeType
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from ...errors import SnapshotFailed
from ..encoding.state import PART, state_of
from ..own import is_ready_made
from ..replicated import Replicated, prepare
from .capture import Capture
from .cycles import MARKER
from .undo import Undo

__all__ = ["PREPARED", "Prepared", "decode_prepared", "describe_prepare", "prepare_restored"]

PREPARED: Final = "~"
"""The prefix of the part with `Prepared`. It is stored like `corrections`, so that earlier releases ignore it."""


class Prepared(NamedTuple):
    """What a snapshot records about `prepare()` of one object.

    code: identifies that method in the program that wrote the snapshot.
    uncompared: see `Metadata`.
    """

    code: int
    uncompared: list[str]


def describe_prepare(capture: Capture) -> Capture:
    """Add a part with `Prepared` for each object that needs one."""
    for name, replica in capture.objects.items():
        if _has_prepare(replica) or replica.__totora__.uncompared:
            text = msgspec.json.encode((_code_of_prepare(replica), sorted(replica.__totora__.uncompared)))
            capture.prepend(msgspec.msgpack.encode((name, PREPARED + text.decode(), None)))
    return capture


def decode_prepared(stored: str) -> Prepared:
    """The content of the part with this attribute name."""
    return msgspec.json.decode(stored.removeprefix(PREPARED), type=Prepared)


def prepare_restored(name: str, replica: Replicated, stored: Set[str], writer: Prepared | None) -> None:
    """Call `prepare()` of an object that has just got its state.

    stored: the stored names of the attributes that the snapshot contains.
    writer: None if an earlier release, or a program without `prepare()`, wrote the snapshot.
    """
    own = replica.__totora__
    own.uncompared, own.undone = set(writer.uncompared if writer else ()), []
    if not _has_prepare(replica):
        prepare(replica)
        return
    objects, undo = {name: replica}, Undo(replica)
    before = _parts(Capture(objects))
    prepare(replica)
    capture = Capture(objects)
    after = _parts(capture)
    if before == after or not before:
        return
    changed, altered = _differences(objects, before, after)
    # Each node computes these at another entry. An earlier release let `prepare()` convert stored values.
    own.uncompared |= changed - stored if writer else changed
    if writer is None or writer.code != _code_of_prepare(replica):
        return  # The footer shows what an edited `prepare()` has changed.
    attributes = state_of(type(replica)).attributes
    has_derived = bool(own.derived - attributes.keys())
    if has_derived and not altered & stored:
        own.uncompared |= changed  # Those attributes may refer to the new positions.
        return
    # All values go back, because they may share objects. Those that a snapshot alone does not restore stay prepared.
    kept = {each for _, each in capture.incomparable} - changed
    undo.apply(each.name for each in attributes.values() if each.stored in stored - kept)
    if has_derived:
        own.undone = sorted(altered & stored)


def _has_prepare(replica: Replicated) -> bool:
    return type(replica).prepare is not Replicated.prepare and not is_ready_made(type(replica))


def _code_of_prepare(replica: Replicated) -> int:
    """A checksum of the names in `prepare()`. Unlike its bytecode, they are equal in all versions of Python."""
    codes = [getattr(vars(base).get("prepare"), "__code__", None) for base in type(replica).__mro__]
    return crc32(" ".join(sorted({name for code in codes for name in _names(code)})).encode())


def _names(code: object) -> Iterator[str]:
    if isinstance(code, CodeType):
        yield from code.co_names
        for constant in code.co_consts:
            yield from _names(constant)


def _parts(capture: Capture) -> list[bytes]:
    try:
        return list(capture.parts())
    except SnapshotFailed:  # The next checkpoint reports a state that cannot be saved.
        return []


def _differences(
    objects: Mapping[str, Replicated], before: list[bytes], after: list[bytes]
) -> tuple[set[str], set[str]]:
    """The stored names of the attributes that differ, and of those that differ in more than the order of lists."""
    names = {PART.decode(part)[1] for part in (set(before) ^ set(after)) - {MARKER}}
    before, after = _only(names, before), _only(names, after)
    try:
        changed = _differing(objects, before, after, is_ordered=True)
        return changed, changed & _differing(objects, before, after, is_ordered=False)
    except SnapshotFailed:  # A value no longer fits its annotation.
        names &= {each for replica in objects.values() for each in state_of(type(replica)).stored}
        return names, names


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
