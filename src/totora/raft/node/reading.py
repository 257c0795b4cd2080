"""`LogReader`: reads committed batches from memory, or from storage in a thread. `RangeReads`: confirms reads of ranges with the
leader, then loads them.
"""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, Final

from ...config import RANGE_BYTES_MAX
from ...errors import Compacted, OutOfRange, Overloaded, RaftError, RangeTooLarge, StorageError, Unavailable
from ...ports import Clock, Worker
from ...types import FAR_NS, LogIndex
from ..api.ranges import RANGES_MAX, RangeGroup, ResolveRanges
from ..core.batch import Batch
from ..core.effects import ReadEntries
from ..core.log import RaftLog
from ..core.raft import Raft
from ..session.reads import PENDING_READS_MAX
from ..session.requests import ANY_AGE, LINEARIZABLE, Level
from ..storage.segment import is_shortage
from ..storage.store import LogStore
from ..system.worker import on_worker

READ_CHUNK_BYTES: Final = 1 << 20
"""The approximate size of each read of the log from storage."""

LOADS_MAX: Final = 4
LOAD_WAIT_NS: Final = 10_000_000_000
"""How long a read of ranges may wait while `LOADS_MAX` others read from storage, each up to 8 MiB."""

AGAIN_NS: Final = 100_000_000
"""The pause before a read of the log is repeated that has failed for lack of a file descriptor."""

DESCRIPTOR_TIMEOUT_NS: Final = 5_000_000_000
"""How long a request may wait for a file descriptor. Reads of the node itself wait without a limit."""

Loaded = Callable[[list[Batch] | RaftError], None]


class _Found:
    """Collects the batches for several ranges without duplicates, up to the size of one response."""

    def __init__(self) -> None:
        self.ranges = 0
        self._bytes = 0
        self._batches: dict[LogIndex, Batch] = {}

    def add(self, batches: list[Batch]) -> bool:
        """Add the batches of another range, unless they exceed the limit of a response."""
        new = [batch for batch in batches if batch.first_index not in self._batches]
        size_bytes = self._bytes + sum(len(batch.data) for batch in new)
        if size_bytes > RANGE_BYTES_MAX and self.ranges:
            return False
        self._bytes = size_bytes
        self._batches.update((batch.first_index, batch) for batch in new)
        self.ranges += 1
        return True

    def batches(self) -> list[Batch]:
        return [self._batches[index] for index in sorted(self._batches)]


class LogReader:
    """Reads the log of one node.

    log: the part in memory.
    fail: called with damage, because the node must stop.
    Without a free file descriptor it logs that once, and tries again.
    """

    def __init__(
        self,
        log: RaftLog,
        store: LogStore,
        worker: Worker,
        clock: Clock,
        fail: Callable[[BaseException], None],
        log_event: Callable[..., None],
    ) -> None:
        self.log = log
        self._store = store
        self._worker = worker
        self._clock = clock
        self._fail = fail
        self._log_event = log_event
        self._tasks: set[asyncio.Task[None]] = set()
        self._loads = asyncio.Semaphore(LOADS_MAX)
        self._is_short = self._finishing = False

    def load(
        self, bounds: Sequence[LogIndex], loaded: Callable[[int, list[Batch] | RaftError], None]
    ) -> None:
        """Load the committed batches for ranges, which are given by their first and last indexes. If memory has them,
        this happens at once.

        `loaded` is called once: with the number of ranges, at least one, and their batches, up to 8 MiB; or with the
        error of the first range. That error is RangeTooLarge if the range alone exceeds 8 MiB.
        """
        found = _Found()
        for at in range(0, len(bounds), 2):
            batches = self.log.batches_from(bounds[at], RANGE_BYTES_MAX, bounds[at + 1])
            if batches is None or batches[-1].last_index < bounds[at + 1] or not found.add(batches):
                break
        if found.ranges:
            loaded(found.ranges, found.batches())
        else:
            self._begin(self._load_in_turn(bounds, loaded))

    async def _load_in_turn(
        self, bounds: Sequence[LogIndex], loaded: Callable[[int, list[Batch] | RaftError], None]
    ) -> None:
        until_ns = self._clock.now_ns() + LOAD_WAIT_NS
        async with self._loads:
            if self._clock.now_ns() < until_ns:
                await self._load(bounds, loaded)
            else:
                loaded(len(bounds) // 2, Unavailable("too many reads wait for the disk"))

    async def _load(
        self, bounds: Sequence[LogIndex], loaded: Callable[[int, list[Batch] | RaftError], None]
    ) -> None:
        found = _Found()
        try:
            for at in range(0, len(bounds), 2):
                batches, next_index = await self.page(bounds[at], bounds[at + 1])
                if next_index <= bounds[at + 1]:
                    raise RangeTooLarge(next_index)
                if not found.add(batches):
                    break
        except RaftError as error:
            if not found.ranges:
                loaded(1, error)
                return
        loaded(found.ranges, found.batches())

    def load_stored(self, start: LogIndex, end: LogIndex, loaded: Loaded) -> None:
        """Load some batches from `start` on, at most up to `end`. `loaded` is called once, later."""

        async def load() -> None:
            try:
                batches = await self._chunk(start, end, FAR_NS)
            except RaftError as error:
                loaded(error)
            else:
                loaded(batches)

        self._begin(load())

    def load_for_peer(self, asked: ReadEntries, loaded: Callable[[tuple[Batch, ...]], None]) -> None:
        """Load entries that a peer needs and memory no longer has. `loaded` is called once, later, unless the log is damaged."""

        async def load() -> None:
            with suppress(RaftError):
                batches = await self._stored(asked.first_index, asked.last_index, asked.max_bytes, FAR_NS)
                loaded(tuple(batches))

        self._begin(load())

    def _begin(self, reading: Coroutine[Any, Any, None]) -> None:
        task = asyncio.ensure_future(reading)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def page(self, start: LogIndex, end: LogIndex) -> tuple[list[Batch], LogIndex]:
        """Return committed batches from `start` up to `end` or 8 MiB, and the index at which to continue."""
        batches: list[Batch] = []
        size_bytes = 0
        next_index = start
        until_ns = self._clock.now_ns() + DESCRIPTOR_TIMEOUT_NS
        while next_index <= end:
            chunk = await self._chunk(next_index, end, until_ns)
            if not chunk or chunk[0].first_index > next_index:
                raise Compacted(self.log.first_index)  # The entries were compacted in the meantime.
            for batch in chunk:
                if batch.first_index > end:
                    break
                size_bytes += len(batch.data)
                if batches and size_bytes > RANGE_BYTES_MAX:
                    return batches, next_index
                batches.append(batch)
                next_index = batch.last_index + 1
        return batches, next_index

    async def _chunk(self, start: LogIndex, end: LogIndex, until_ns: int) -> list[Batch]:
        batches = self.log.batches_from(start, READ_CHUNK_BYTES, end)
        if batches is not None:
            return batches
        return await self._stored(start, min(end, self.log.durable_index), READ_CHUNK_BYTES, until_ns)

    async def _stored(self, start: LogIndex, end: LogIndex, max_bytes: int, until_ns: int) -> list[Batch]:
        """Read batches from storage in a thread.

        Raises StorageError if the read fails, which also stops the node, and Unavailable if no file descriptor becomes
        free in time.

        until_ns: the time until which it waits for a free file descriptor.
        """
        while True:
            try:
                batches = await on_worker(self._worker, lambda: self._store.read(start, end, max_bytes))
            except StorageError as error:
                if not is_shortage(error):
                    self._fail(error)
                    raise
                if not self._is_short:
                    self._is_short = True
                    self._log_event("warning", "disk_short", cause=str(error))
                if self._finishing or self._clock.now_ns() >= until_ns:
                    raise Unavailable(str(error)) from error
                await self._pause()
            else:
                self._is_short = False
                return batches

    async def _pause(self) -> None:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._clock.call_at(
            self._clock.now_ns() + AGAIN_NS, lambda: None if future.done() else future.set_result(None)
        )
        await future

    async def finish(self) -> None:
        """Wait for reads in progress. Each gets its outcome."""
        self._finishing = True
        # The end of `asyncio.run` cancels these tasks, which must not cancel the stop that waits here.
        for outcome in await asyncio.gather(*self._tasks, return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome


type Answered = Callable[[int, Sequence[Batch] | RaftError], None]
"""A callback that gets a number of ranges, counted from the first requested one, and their batches or their error."""

type Confirm = Callable[[int, Callable[[LogIndex | RaftError], None], Level], None]


class RangeReads:
    """The range reads of one node.

    confirm: confirms a read index of a consistency level until a deadline. Raises errors that are known at once.
    opened: the groups of this iteration of the event loop.
    """

    def __init__(self, raft: Raft, reader: LogReader, confirm: Confirm) -> None:
        self._raft = raft
        self._reader = reader
        self._confirm = confirm
        self.opened: list[RangeGroup] = []
        self._pending = 0

    def open(self, deadline_ns: int, resolve: ResolveRanges, level: Level = LINEARIZABLE) -> RangeGroup:
        """Open a group for the ranges that are read in this iteration of the event loop.

        Raises Overloaded if too many reads are pending.
        """
        room = PENDING_READS_MAX - self._pending - sum(group.count for group in self.opened)
        if room <= 0:
            raise Overloaded(PENDING_READS_MAX, "reads")
        group = RangeGroup(deadline_ns, min(room, RANGES_MAX), resolve, level)
        self.opened.append(group)
        return group

    def hand_over(self) -> None:
        """Close the groups of this iteration of the event loop, and have their reads confirmed.

        No read may join a group after that. It could miss a write that was acknowledged before it began.
        """
        groups, self.opened = self.opened, []
        for group in groups:
            group.room = 0
            self._pending += group.count
            self._read(group)

    def _read(self, group: RangeGroup) -> None:
        def answered(count: int, outcome: Sequence[Batch] | RaftError) -> None:
            self._pending -= count
            group.answered(count, outcome)
            if group.count:
                self._read(group)

        self.read(group.unresolved, group.deadline_ns, answered, group.level)

    def read(
        self, bounds: Sequence[LogIndex], deadline_ns: int, answered: Answered, level: Level = LINEARIZABLE
    ) -> None:
        """Load the batches for these ranges, as new as `level` requires. `answered` is called once, for at least one of them."""

        def confirmed(outcome: LogIndex | RaftError) -> None:
            if isinstance(outcome, RaftError):
                answered(len(bounds) // 2, outcome)
            else:
                self._load(bounds, answered)

        if level == ANY_AGE and max(bounds) <= self._raft.commit_index:
            self._load(bounds, answered)
            return
        try:
            self._confirm(deadline_ns, confirmed, level)
        except RaftError as error:
            answered(len(bounds) // 2, error)

    def _load(self, bounds: Sequence[LogIndex], answered: Answered) -> None:
        """Load as many ranges as possible, from the first on. Ranges with the same error are answered together."""
        error = self._refusal(bounds[0], bounds[1])
        count = 1
        while 2 * count < len(bounds) and self._refusal(*bounds[2 * count : 2 * count + 2]) is error:
            count += 1
        if error is None:
            self._reader.load(bounds[: 2 * count], answered)
        elif error is OutOfRange:
            answered(count, OutOfRange(self._raft.log.first_index, self._raft.commit_index))
        else:
            answered(count, Compacted(self._raft.log.first_index))

    def _refusal(self, start: LogIndex, end: LogIndex) -> type[RaftError] | None:
        if end > self._raft.commit_index:
            return OutOfRange
        return Compacted if start < self._raft.log.first_index else None
