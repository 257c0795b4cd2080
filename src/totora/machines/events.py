"""The events of users' objects on a node. `totora.Events` is the interface (docs/design/timers.md).

The latest events are an ordinary attribute of their object. So snapshots and schemas cover them. How many a replica keeps
depends on its program, so nothing but the answer to a listener may depend on that.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from types import GenericAlias
from typing import Any, Final

import msgspec

from ..errors import Compacted, EntryTooLarge, InvalidRequest
from ..wire.entries import EntryCodec
from .containers.pages import page_of
from .encoding.state import Declaration, declarations_of
from .own import group_of
from .replicated import Replicated, moment_of, query
from .waiting import not_yet, wake

EVENTS: Final = "(events)"
"""The name of the `EventReader`. No class can have it."""

EVENT_BYTES_MAX: Final = 64 << 10
HISTORY_MAX: Final = 100_000
"""A snapshot encodes events other than models in one step, which must be much shorter than an election timeout."""
HISTORY_BYTES_MAX: Final = 64 << 20
"""A history keeps no more events than needed to reach this size, apart from an eighth that is removed at once."""


class History(msgspec.Struct):
    """The positions of the latest events, which are consecutive.

    last: the position of the latest event; 0: there was none.
    dropped: the position of the latest event that is no longer kept; 0: all are kept.
    sizes, size_bytes: the size of each kept event when it was emitted, and their sum.
    """

    last: int = 0
    dropped: int = 0
    sizes: list[int] = []
    size_bytes: int = 0


class EventLog(Declaration):
    """The declaration of events in a class. Its methods get an object of that class."""

    def __init__(self, event_type: Any, history: int) -> None:
        _require_limit(history)
        self.event_type: Final = event_type
        self._limit: Final = history
        # In a record, models could not be in a union, and a snapshot would encode all of them in one step.
        hint = GenericAlias(tuple, (GenericAlias(list, event_type), History))
        super().__init__(hint, ([], History()))

    def compared(self, value: Any) -> Iterator[tuple[str, Any]]:
        """All replicas compare the position. Only those that keep the same number of events compare these."""
        events, history = value
        latest = events[-self._limit :]
        yield "", ([], History(history.last))
        yield f"[-{len(latest)}:]", (latest, History())

    def shown(self, value: Any) -> Any:
        events, history = value
        return {"position": history.last, "events": events}

    @cached_property
    def codec(self) -> EntryCodec[Any]:
        return EntryCodec(self.event_type, name="the type of the events")

    def history(self, replica: Replicated) -> History:
        found: History = getattr(replica, self.attribute)[1]
        return found

    def events(self, replica: Replicated) -> list[Any]:
        found: list[Any] = getattr(replica, self.attribute)[0]
        return found

    def append(self, replica: Replicated, event: object) -> int:
        """Add a copy of the event, and return its position. Raises InvalidRequest if it has another type."""
        moment, history = moment_of(replica, f"{self.name}.emit"), self.history(replica)
        try:
            encoded = self.codec.encode(event)
        except InvalidRequest as error:
            raise InvalidRequest(f"{replica.__totora__.name}.{self.name}.emit: {error}") from error
        if len(encoded) > EVENT_BYTES_MAX:
            raise EntryTooLarge(len(encoded), EVENT_BYTES_MAX, "an event")
        events = self.events(replica)
        events.append(self.codec.decode(encoded))
        # A restored log skips indexes. So this position is new even if the backup had no event yet.
        history.last = history.last + 1 if history.last else moment.batch.first_index
        history.sizes.append(len(encoded))
        history.size_bytes += len(encoded)
        # Removing several at once makes the cost of each event independent of the limits.
        if len(events) > self._limit * 9 // 8 or history.size_bytes > HISTORY_BYTES_MAX * 9 // 8:
            self._shorten(events, history)
        wake(replica, self)
        return history.last

    def _shorten(self, events: list[Any], history: History) -> None:
        """Remove the oldest events, as long as the others reach one of the limits."""
        count = max(0, len(events) - self._limit)
        history.size_bytes -= sum(history.sizes[:count])
        while history.size_bytes - history.sizes[count] >= HISTORY_BYTES_MAX:
            history.size_bytes -= history.sizes[count]
            count += 1
        del events[:count], history.sizes[:count]
        history.dropped = history.last - len(events)

    def page(self, replica: Replicated, after: int) -> tuple[int, tuple[bytes, ...]]:
        """The position of the next event, and some encoded events from there on. Raises NotYet, Compacted."""
        history, kept = self.history(replica), self.events(replica)
        if after == history.last:
            raise not_yet(replica, "there is no new event", key=self)
        first = history.last + 1 - len(kept)
        if after != history.dropped and not first <= after < history.last:
            raise Compacted(
                first,
                f"the events after position {after:,} of {replica.__totora__.name}.{self.name} are no longer kept, "
                "or are not from this cluster: read the current state and its position, and continue from there",
            )
        start = max(after + 1, first)
        events = map(kept.__getitem__, range(start - first, len(kept)))
        return start, tuple(page_of(map(self.codec.encode, events), len))


def event_logs_of(replica: Replicated) -> list[EventLog]:
    """The events that the class of an object declares."""
    return [each for each in declarations_of(type(replica)).values() if isinstance(each, EventLog)]


def skip_positions(replica: Replicated, next_position: int) -> None:
    """The cluster was restored from a backup. Readers may have seen events that it lacks, so none of them can continue."""
    for log in event_logs_of(replica):
        if (history := log.history(replica)).last:
            log.events(replica).clear()
            history.sizes, history.size_bytes = [], 0
            history.last = history.dropped = max(history.last + 1, next_position - 1)


def _require_limit(count: object) -> None:
    if not isinstance(count, int) or not 1 <= count <= HISTORY_MAX:
        raise ValueError(f"the history has from 1 to {HISTORY_MAX:,} events, not {count!r}")


class EventReader(Replicated):
    """The queries for the events of all objects. It has no state. stream: the name of the events in snapshots."""

    def __init__(self) -> None:
        super().__init__(EVENTS)

    def _find(self, owner: str, stream: str) -> tuple[EventLog, Replicated]:
        replica = group_of(self).objects.get(owner)
        log = None if replica is None else declarations_of(type(replica)).get(stream)
        if replica is None or not isinstance(log, EventLog):
            raise InvalidRequest(f"the program of this node has no events {owner}.{stream}")
        group_of(self).require_present(replica)
        return log, replica

    @query
    def position(self, owner: str, stream: str) -> int:
        """The position of the latest event."""
        log, replica = self._find(owner, stream)
        return log.history(replica).last

    @query
    def page(self, owner: str, stream: str, after: int) -> tuple[int, tuple[bytes, ...]]:
        """See `EventLog.page`."""
        log, replica = self._find(owner, stream)
        return log.page(replica, after)
