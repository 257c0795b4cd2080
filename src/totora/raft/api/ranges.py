"""Groups of ranges to read: those of one iteration of the event loop are confirmed, loaded and sent together.

index_range -> Readers -> Ranges -> confirmed at one moment -> batches -> the entries of each range
"""

import asyncio
from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from ...errors import Compacted, DecodeFailed, RaftError
from ...schema.entry_types import READERS_FIRST
from ...types import Entry, LogIndex
from ..core.batch import Batch, Kind
from ..core.skipping import require_reached
from ..session.requests import LINEARIZABLE, Level
from ..wire.entries import EntryCodec

RANGES_MAX: Final = 1_024
"""The maximum number of ranges of the log that are read together in one request."""

WAKE_MIN: Final = 32
"""The number of waiting readers above which only half of them are woken in one iteration of the event loop.

Their next requests are then already on their way while the others are woken.
"""

type ResolveRanges = Callable[[int, int, Sequence[Batch] | RaftError], None]
"""A callback for the outcome of some ranges of a `RangeGroup`.

It gets the position of the first range in the group, the position after the last one, and either the batches with all
their entries or an error.
"""


class RangeGroup:
    """A group of ranges of the log that are read together, with one deadline.

    bounds: the first and the last index of each range, one after the other.
    room: how many more ranges fit. It is 0 once the group is closed.
    resolved: the number of ranges with an outcome.
    level: the consistency of the read.
    """

    __slots__ = ("bounds", "deadline_ns", "level", "resolve", "resolved", "room")

    def __init__(
        self, deadline_ns: int, room: int, resolve: ResolveRanges, level: Level = LINEARIZABLE
    ) -> None:
        self.level = level
        self.bounds: list[LogIndex] = []
        self.deadline_ns = deadline_ns
        self.room = room
        self.resolve = resolve
        self.resolved = 0

    def add(self, start: LogIndex, end: LogIndex, *, alone: bool) -> None:
        """Add a range. With `alone`, the group accepts no further ranges."""
        self.bounds += (start, end)
        self.room = 0 if alone else self.room - 1

    @property
    def count(self) -> int:
        """The number of ranges without an outcome."""
        return len(self.bounds) // 2 - self.resolved

    @property
    def unresolved(self) -> Sequence[LogIndex]:
        return self.bounds[2 * self.resolved :] if self.resolved else self.bounds

    def answered(self, count: int, outcome: Sequence[Batch] | RaftError) -> None:
        """Pass on the outcome of the next `count` ranges."""
        start = self.resolved
        self.resolved += count
        self.resolve(start, self.resolved, outcome)


def undecodable(index: LogIndex, error: ValueError) -> DecodeFailed:
    """Return the error for an entry that this reader cannot decode. Usually a writer has a newer version of the entry
    type.
    """
    return DecodeFailed(index, f"{error}; {READERS_FIRST}")


def entries_of[T](
    codec: EntryCodec[T], batches: Iterable[Batch], start: LogIndex, end: LogIndex
) -> list[Entry[T]]:
    """Decode the users' entries in `batches`, from `start` to `end` inclusive.

    Raises DecodeFailed if an entry does not fit the entry type.
    """
    entries: list[Entry[T]] = []
    decode = codec.decode
    for batch in batches:
        if batch.kind != Kind.ENTRIES:
            continue
        term = batch.term
        index = max(start, batch.first_index)
        for payload in batch.payloads_between(index, end):
            try:
                entries.append(Entry(index, term, decode(payload)))
            except ValueError as error:
                raise undecodable(index, error) from error
            index += 1
    return entries


class Readers[T]:
    """The callers that wait for the ranges of one `RangeGroup`."""

    __slots__ = ("_codec", "answers", "bounds", "group", "timeout_s")

    group: RangeGroup
    bounds: list[LogIndex]

    def __init__(self, codec: EntryCodec[T], timeout_s: float | None = None) -> None:
        self._codec = codec
        self.timeout_s = timeout_s
        self.answers: list[Callable[[list[Entry[T]] | RaftError], None]] = []

    def resolve(self, start: int, stop: int, outcome: Sequence[Batch] | RaftError) -> None:
        """Give each caller the entries of its range. If there are many, half of them get theirs in the next iteration of the
        event loop.
        """
        if stop - start > WAKE_MIN:
            half = start + max(WAKE_MIN, (stop - start) // 2)
            asyncio.get_running_loop().call_soon(self.resolve, half, stop, outcome)
            stop = half
        answers = self.answers[start:stop]
        if isinstance(outcome, RaftError):
            for answer in answers:
                answer(outcome)
            return
        starts = [batch.first_index for batch in outcome]
        bounds = self.bounds
        for at, answer in enumerate(answers, start):
            first, last = bounds[2 * at], bounds[2 * at + 1]
            holding = outcome[max(0, bisect_right(starts, first) - 1) : bisect_right(starts, last)]
            try:
                if holding and holding[0].kind == Kind.NOOP:
                    require_reached(holding, first)
                entries = entries_of(self._codec, holding, first, last)
            except (Compacted, DecodeFailed) as error:
                answer(error)
            else:
                answer(entries)
