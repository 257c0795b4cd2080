"""`Events`: encodes changes as the responses of a watch, each of a limited size."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple

from ..store import Change
from ..store.answers import field
from ..store.feed import Feed
from .sender import REQUEST_BYTES_MAX

__all__ = ["Events", "Revisions"]

MESSAGE_BYTES: Final = 1 << 20
"""Maximum size of a response with several revisions. gRPC clients accept 4 MiB by default."""

_EVENTS: Final = b"\x5a"
_FRAGMENT: Final = b"\x38\x01"
"""Fields of a WatchResponse."""

_revision: Final = attrgetter("version.changed")


class _Event(NamedTuple):
    parts: list[bytes]
    size_bytes: int


class Revisions:
    """The events of whole revisions, up to revision `last`. They refer to the values, and do not copy them."""

    def __init__(self) -> None:
        self.events: list[_Event] = []
        self.last = self.size_bytes = 0

    def responses(self, start: bytes, *, may_fragment: bool) -> Iterator[bytes]:
        """One encoded response, or the fragments of a large revision. start: the header and the ID of the watch."""
        parts, size_bytes = [start], 0
        for event in self.events:
            if may_fragment and size_bytes and size_bytes + event.size_bytes > REQUEST_BYTES_MAX:
                yield b"".join((*parts, _FRAGMENT))
                parts, size_bytes = [start], 0
            parts += event.parts
            size_bytes += event.size_bytes
        yield b"".join(parts)


class Events:
    """Encodes each event once for all watches that get it."""

    def __init__(self, feed: Feed) -> None:
        self._feed = feed
        self._encoded: dict[tuple[int, bool], _Event] = {}

    def split(self, changes: Iterable[Change], with_previous: bool) -> Iterator[Revisions]:
        """Divide changes between revisions, because clients rely on getting a revision as a whole."""
        found = Revisions()
        for revision, group in groupby(changes, _revision):
            events = [self._of(change, with_previous) for change in group]
            size_bytes = sum(event.size_bytes for event in events)
            if found.events and found.size_bytes + size_bytes > MESSAGE_BYTES:
                yield found
                found = Revisions()
            found.events += events
            found.size_bytes += size_bytes
            found.last = revision
        if found.events:
            yield found

    def _of(self, change: Change, with_previous: bool) -> _Event:
        key = change.version.number, with_previous
        event = self._encoded.get(key)
        if event is None:
            parts = field(_EVENTS, self._feed.event_parts(change, prev_kv=with_previous))
            event = self._encoded[key] = _Event(parts, sum(map(len, parts)))
        return event
