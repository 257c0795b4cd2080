"""`Feed`: the one subscription of a node or client to the events of an object, which all its listeners share."""

import asyncio
from collections import deque
from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import Final

from ..classes.declaring.calling import attached_caller
from ..classes.declaring.events import EVENTS, EventLog, EventReader
from ..classes.declaring.metadata import binding_of, group_of, object_name
from ..classes.declaring.replicated import Replicated
from ..classes.values.attributes import state_of
from .holding import until_answered

RECENT_MAX: Final = 4_096
RECENT_BYTES_MAX: Final = 4 << 20
"""The maximum size of the latest events that a feed keeps for listeners that are a little slower than others."""

Page = tuple[int, tuple[bytes, ...]]
"""The position of an event, and the encoded events from there on."""


def feed_of(replica: Replicated, log: EventLog) -> Feed:
    """Return the feed for these events of an object. Call this only on the event loop of its node or client."""
    # Each start of a node needs its own feed. The node's clock object serves as the key, because it is new each time.
    # The `Caller` object would not do, because in the simulator all nodes share one.
    own, key = binding_of(replica), (attached_caller(replica).clock, log)
    if key not in own.feeds:
        own.feeds[key] = Feed(object_name(replica), state_of(type(replica)).attributes[log.attribute].stored)
    feed: Feed = own.feeds[key]
    return feed


class Feed:
    """Fetches the events of one object for all listeners of a node or client, and caches the latest ones.

    Listeners at the same position share one query.
    """

    def __init__(self, owner: str, stream: str) -> None:
        self._names: Final = owner, stream
        self._recent: Final = deque[bytes]()
        self._last = self._size_bytes = 0
        self._queries: Final[dict[int, asyncio.Future[Page]]] = {}

    async def position(self, replica: Replicated) -> int:
        """Ask the cluster for the position of the latest event."""
        return await until_answered(
            attached_caller(replica), partial(_reader(replica).position, *self._names)
        )

    async def after(self, replica: Replicated, position: int) -> Page:
        """Wait for the events after a position. Raises Compacted if the next one is no longer kept."""
        return await until_answered(attached_caller(replica), partial(self._ask, replica, position))

    async def _ask(self, replica: Replicated, position: int) -> Page:
        if 0 < (count := self._last - position) <= len(self._recent) and position:
            return position + 1, tuple(islice(reversed(self._recent), count))[::-1]
        query = self._queries.get(position)
        # A query that has just failed may still be in `_queries`, because its callback has not run yet. It is replaced.
        if query is None or (query.done() and not _has_page(query)):
            page = _reader(replica).page(*self._names, position)
            query = self._queries[position] = asyncio.ensure_future(page)
            query.add_done_callback(partial(self._answered, position))
        return await asyncio.shield(query)

    def _answered(self, position: int, query: asyncio.Future[Page]) -> None:
        if self._queries.get(position) is query:
            del self._queries[position]
        if _has_page(query):
            self._remember(*query.result())

    def _remember(self, first: int, events: Sequence[bytes]) -> None:
        if first > self._last + 1:
            self._recent.clear()
            self._last, self._size_bytes = first - 1, 0
        for event in events[self._last + 1 - first :]:
            self._recent.append(event)
            self._last += 1
            self._size_bytes += len(event)
        while len(self._recent) > RECENT_MAX or self._size_bytes > RECENT_BYTES_MAX:
            self._size_bytes -= len(self._recent.popleft())


def _has_page(query: asyncio.Future[Page]) -> bool:
    return not query.cancelled() and query.exception() is None


def _reader(replica: Replicated) -> EventReader:
    reader: EventReader = group_of(replica).objects[EVENTS]
    return reader
