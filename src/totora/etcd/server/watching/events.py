"""Encodes changes as the responses of a watch, each of a limited size.

One revision can delete all keys. So nothing is kept for each event, and nothing is encoded until there is room for it.
"""

from collections.abc import Sequence
from io import BytesIO
from typing import Final

from ....state.machine.steps import Steps
from ...store import Change
from ...store.feed import Feed
from ...store.watching import EVENTS_TAG
from ...wire.protobuf import varint
from ..sender import REQUEST_BYTES_MAX

MESSAGE_BYTES: Final = 1 << 20
"""Maximum size of a response with several revisions. gRPC clients accept 4 MiB by default."""

EVENT_BYTES: Final = 9
"""The maximum size of an encoded watch event, not counting its current and previous key-value pairs."""

_FRAGMENT: Final = b"\x38\x01"
"""The encoded protobuf field that marks a `WatchResponse` as a fragment."""


def split(changes: Sequence[Change], *, prev_kv: bool) -> Steps[list[tuple[Sequence[Change], int]]]:
    """Split changes into responses, and return the changes of each with its approximate size.

    A revision is never split, because clients rely on getting it as a whole.
    """
    parts: list[tuple[Sequence[Change], int]] = []
    begin = size_bytes = revision = 0
    # These are the values of `index` and `size_bytes` at the first change of the current revision.
    boundary = boundary_bytes = 0
    for index, change in enumerate(changes):
        if change.version.changed != revision:
            revision, boundary, boundary_bytes = change.version.changed, index, size_bytes
        size_bytes += EVENT_BYTES + len(change.version.data)
        if prev_kv and change.previous is not None:
            size_bytes += len(change.previous.data)
        if size_bytes > MESSAGE_BYTES and begin < boundary:
            parts.append((changes[begin:boundary], boundary_bytes))
            begin, size_bytes = boundary, size_bytes - boundary_bytes
        yield 1
    if changes:
        parts.append((changes[begin:] if begin else changes, size_bytes))
    return parts


def responses(
    feed: Feed, start: bytes, changes: Sequence[Change], *, prev_kv: bool, may_fragment: bool
) -> Steps[list[bytes]]:
    """Encode changes as one response of a watch, or as several fragments if they are large and that is allowed.

    start: the encoded header and ID of the watch, with which each begins.
    """
    fragments: list[bytes] = []
    out, size_bytes = BytesIO(), 0
    out.write(start)
    for change in changes:
        event = feed.event(change, prev_kv=prev_kv)
        head = EVENTS_TAG + varint(len(event))
        if may_fragment and size_bytes and size_bytes + len(head) + len(event) > REQUEST_BYTES_MAX:
            out.write(_FRAGMENT)
            fragments.append(out.getvalue())
            out, size_bytes = BytesIO(), 0
            out.write(start)
        size_bytes += out.write(head) + out.write(event)
        yield 1 + (len(event) >> 12)
    return [*fragments, out.getvalue()]
