"""The next changes of a range, for watches of other processes that use the store from Python."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from io import BytesIO
from itertools import groupby
from operator import attrgetter
from typing import Final

from ...errors import NotYet
from ...machines.steps import Steps
from ..wire.kv import WatchCreateRequest
from ..wire.protobuf import varint
from .answers import Answer
from .history import Change

__all__ = ["EVENTS_TAG", "PORTION", "next_changes"]

EVENTS_TAG: Final = b"\x5a"
"""Precedes the length of each event in an encoded `WatchResponse`."""

PORTION: Final = 1_000
PORTION_BYTES: Final = 1 << 20
"""An answer ends with the revision that reaches one of these limits. The first one also counts changes of other keys."""


def next_changes(
    changes: Iterable[Change], request: WatchCreateRequest, encode_event: Callable[[Change], bytes]
) -> Steps[Answer]:
    """The changes in the range of a request, as an encoded `WatchResponse`. The next request continues after the revision of the
    answer. Raises NotYet if there are none.

    changes: the changes from the start revision on, at least `PORTION` if there are so many.
    """
    key, end = request.key, request.range_end
    out = BytesIO()  # One revision can delete all keys, so no object is kept for each event.
    seen = size_bytes = last_revision = 0
    for revision, group in groupby(changes, attrgetter("revision")):
        last_revision = revision
        for change in group:
            seen += 1
            yield 1
            name = change.key
            if name == key if not end else name >= key and (end == b"\0" or name < end):
                event = encode_event(change)
                size_bytes += len(event)
                out.write(EVENTS_TAG + varint(len(event)) + event)
        if seen >= PORTION or size_bytes >= PORTION_BYTES:
            break
    if not size_bytes and seen < PORTION:
        raise NotYet("nothing has changed in this range")
    return Answer(last_revision, out.getvalue())
