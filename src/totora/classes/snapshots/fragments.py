"""`Fragment`: a slice of one part of a snapshot, so that commands continue while a large part is encoded.

A backlog or a history of events is one part with the bytes that msgspec would write at once, because earlier releases compute
checksums from those bytes. But no step encodes, keeps or verifies more than a fragment of it.
"""

from collections.abc import Generator, Iterable, Iterator
from typing import Any, Final

from ...state.machine.fragment import Fragment
from ..store.parts import PART_BYTES

FRAGMENT_ITEMS: Final = 512
"""A large value is saved in fragments. Each ends with this many items, or on reaching `PART_BYTES`."""


def groups[T](items: Iterable[tuple[T, int]]) -> Iterator[list[T]]:
    """Group items, each given with its size in bytes, into one list per fragment. There is at least one list."""
    group: list[T] = []
    size_bytes = 0
    for item, item_bytes in items:
        if len(group) >= FRAGMENT_ITEMS or size_bytes >= PART_BYTES:
            yield group
            group, size_bytes = [], 0
        group.append(item)
        size_bytes += item_bytes
    yield group


def without_data(steps: Iterator[None]) -> Generator[Fragment, None, Any]:
    """Run the steps, yield an empty fragment for each, and return their result."""
    try:
        while True:
            next(steps)
            yield Fragment(b"")
    except StopIteration as end:
        return end.value


def whole_parts(fragments: Iterable[Fragment]) -> Iterator[bytes]:
    """Join consecutive fragments into the snapshot parts that they were cut from.

    A part that is one fragment remains the same object.
    """
    begun: list[bytes] = []
    for fragment in fragments:
        if fragment.data:
            begun.append(fragment.data)
        if fragment.ends_part:
            part, begun = b"".join(begun), []
            yield part
