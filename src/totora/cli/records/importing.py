"""`Import`: checks all lines of a file against the types and the cluster, and then writes them (docs/design/import.md)."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final, TypeVar

from ...aio.points import Wanted
from ...aio.service import Service
from ...config import Settings
from ...errors import InvalidRequest, NotUnique, VersionTooNew
from ...machines.program.records.records import CHANGES_MAX
from ...machines.program.records.sources import Source
from ..support.exits import Failed
from ..support.text import escape
from .cluster import Cluster
from .later_changes import LaterChanges
from .line_format import Formats, Line
from .plan import Outcome, Plan, Write
from .undoing import Undo
from .unique_order import write_in_order

T = TypeVar("T")

BATCH_BYTES_MAX: Final = 256 << 10
"""A larger record is a batch of its own."""

ATTEMPTS_MAX: Final = 5
"""How often a record is sent while others write it again with equal values."""

_CHANGE_BYTES: Final = 32
_ENTRY_BYTES: Final = 64
"""The most that the encoding adds to each record, and to an entry."""


@dataclass(frozen=True)
class Choices:
    """entry_max_bytes: the limit of the cluster. until: the last entry to undo."""

    is_forced: bool
    only_edited: bool
    entry_max_bytes: int
    until: Wanted | None = None


class Import:
    """One import.

    counts: the checked lines by their outcome.
    written: the records that are known to be written. is_writing: the outcome of a further batch is unknown.
    undo: None: no line is from the past of this cluster. Otherwise a conflict leaves out only its own line.
    on_conflict: gets a sentence about each line that an undo leaves out while it writes.
    """

    def __init__(self, cluster: Cluster, plan: Plan, choices: Choices) -> None:
        self._cluster, self._plan, self._choices = cluster, plan, choices
        self.formats: Final = Formats(cluster.sources, cluster.id, cluster.version)
        self.counts: Final = Counter[Outcome]()
        self.written = 0
        self.is_writing = False
        self.undo: Undo | None = None
        self.on_conflict: Callable[[str], object] = lambda _: None
        self._too_large: str | None = None
        self._left_out: Final[set[int]] = set()
        self._duplicates: Final[dict[int, str]] = {}
        self._readable: set[Source] = set()
        self._writable: set[Source] = set()
        self._room_bytes = room_bytes(cluster.sources, choices.entry_max_bytes)

    @property
    def planned(self) -> int:
        return self.counts[Outcome.ADD] + self.counts[Outcome.CHANGE]

    # -- checking

    async def check(
        self, texts: Iterable[tuple[int, str]]
    ) -> AsyncIterator[tuple[Line, Outcome, bytes | None]]:
        """Check lines with their numbers, and plan their writes. Raises Failed at the first bad one.

        Yields those that differ from the cluster, each with the present value of its record.
        """
        lines = (self.formats.read(number, text) for number, text in texts)
        for batch in self._batches(lines, lambda line: record_bytes(line.record, None)):
            self._plan.add_lines((line.number, line.source, line.record[0]) for line in batch)
            for line in batch:
                await self._note_point(line)
            wanted = [line for line in batch if self._is_wanted(line)]
            self.counts[Outcome.NOT_EDITED] += len(batch) - len(wanted)
            values = await self._cluster.read([(line.source, line.record[0]) for line in wanted])
            writes = []
            for line, current in zip(wanted, values, strict=True):
                outcome = self._outcome(line, current)
                self.counts[outcome] += 1
                if outcome in (Outcome.ADD, Outcome.CHANGE):
                    await self._require_writable(line)
                    self._require_complete(line, current)
                    writes.append(self._write_for(line, current))
                if outcome in (Outcome.ADD, Outcome.CHANGE, Outcome.CONFLICT):
                    yield line, outcome, current
            self._plan.add_writes(writes)
            await asyncio.sleep(0)  # Signals are handled even if no line needs the cluster.

    def require_distinct(self) -> None:
        """Raises Failed if two of the checked lines are for the same record."""
        if repeated := self._plan.repeated():
            first, last, source, key = repeated
            raise Failed(
                f"line {last:,}: the same record of {self.formats[source].label(key)} is in line {first:,}"
            )

    async def _note_point(self, line: Line) -> None:
        until = self._choices.until
        if line.at is None or not line.is_from_here:
            if until is not None:
                raise Failed(
                    f"line {line.number:,}: --until needs lines that totora export --at has written of this cluster"
                )
        elif self.undo is None:
            await (later := LaterChanges(self._cluster, self._plan, line.at, until)).follow()
            self.undo = Undo(later, self._plan, has_end=until is not None, is_forced=self._choices.is_forced)
        elif line.at != self.undo.later.at:
            raise Failed(
                f"line {line.number:,}: it is of another point than earlier lines: import each export by itself"
            )

    def _is_wanted(self, line: Line) -> bool:
        try:
            if line.source not in self._readable:
                self._cluster.require_readable(line.source)
                self._readable.add(line.source)
        except Failed as error:
            raise Failed(f"line {line.number:,}: {error}") from error
        return not self._choices.only_edited or line.digest != line.exported

    def _outcome(self, line: Line, current: bytes | None) -> Outcome:
        if line.is_expired:
            return Outcome.EXPIRED
        outcome = self._by_value(line, current)
        if self.undo is None or line.at is None or not line.is_from_here or outcome is Outcome.UNCHANGED:
            return outcome
        return self.undo.outcome(line, exists=current is not None) or outcome

    def _by_value(self, line: Line, current: bytes | None) -> Outcome:
        if current is None:  # In the cluster of its export, the record was deleted since.
            return Outcome.CONFLICT if line.is_from_here and not self._choices.is_forced else Outcome.ADD
        digest_of = self.formats[line.source].digest
        digest = line.digest if current == line.record[1] else digest_of(current)
        if digest == line.digest:
            return Outcome.UNCHANGED
        if self._choices.is_forced or (digest is not None and digest == line.exported):
            return Outcome.CHANGE
        initial = None if line.is_from_here else line.source.initial(line.record[0])
        return Outcome.CHANGE if initial is not None and digest_of(initial) == digest else Outcome.CONFLICT

    async def _require_writable(self, line: Line) -> None:
        try:
            if line.source not in self._writable:
                await self._cluster.require_writable(line.source)
                self._writable.add(line.source)
            if line.version is not None:
                undone = self.undo.later.undone_version if self.undo and line.is_from_here else 0
                self._cluster.require_migrated(max(line.version, undone))
            self._cluster.require_fitting(line.source, line.record[1])
        except Failed as error:
            raise Failed(f"line {line.number:,}: {error}") from error

    def _require_complete(self, line: Line, current: bytes | None) -> None:
        """Only an existing row keeps the fields that a line lacks, and only while the nodes lack them too.

        That does not hold for the records inside it, which may have been deleted.
        """
        kept = () if current is None else self._cluster.lacked.get(line.source.name, ())
        schema = line.source.schema
        row = schema.root.label if line.lacks and schema.root and not schema.is_recursive else None
        if lost := [name for name in line.lacks if name not in kept or name.partition(".")[0] != row]:
            raise Failed(
                f"line {line.number:,}: {self.formats[line.source].label(line.record[0])} would return without "
                f"{escape(', '.join(lost)):.200}: deploy a release that has this data and export again, or remove "
                '"lacks" from the lines to accept the defaults'
            )

    def _write_for(self, line: Line, current: bytes | None) -> Write:
        write = Write(
            line.number, line.source, line.record, self._expectation(line.source, current), current is None
        )
        if (size_bytes := record_bytes(write.record, write.expected)) > self._room_bytes:
            self._too_large = (
                f"line {line.number:,}: the record needs {size_bytes:,} bytes in the log, "
                f"and an entry has room for {self._room_bytes:,}"
            )
            if record_bytes(write.record, None) <= self._room_bytes:
                self._too_large += " (--force sends only the new value)"
            if (
                line.source.attribute is None
                and sum(map(len, set(line.record[:2]))) > self._choices.entry_max_bytes
            ):
                raise Failed(f"{self._too_large}: only rows of transactional classes can be larger")
        return write

    def _expectation(self, source: Source, current: bytes | None) -> bytes | None:
        if current is None or self._choices.is_forced:
            return None
        return source.expectation(current, self._cluster.version)

    def _batches(self, items: Iterable[T], size: Callable[[T], int]) -> Iterator[list[T]]:
        batch: list[T] = []
        total_bytes, limit_bytes = 0, min(BATCH_BYTES_MAX, self._room_bytes)
        for item in items:
            total_bytes += (size_bytes := size(item))
            if batch and (len(batch) == CHANGES_MAX or total_bytes > limit_bytes):
                yield batch
                batch, total_bytes = [], size_bytes
            batch.append(item)
        if batch:
            yield batch

    # -- writing

    async def write(self, progress: Callable[[float], None]) -> None:
        """Write the planned records, one batch after the other. Raises Failed if one has changed since its check."""
        if self._too_large is not None:
            try:
                await self._cluster.require_pieces()
            except (InvalidRequest, VersionTooNew) as error:
                raise Failed(
                    f"{self._too_large}; it cannot be sent in pieces ({error}): remove it, or use totora restore"
                ) from error
        refused: list[Write] = []
        for batch in self._batches(self._plan.writes(), _size_of):
            await self._leave_out_overtaken(batch)
            refused += await self._write_unique(batch)
            progress(self.written / (self.planned or 1))
        await self._leave_out_overtaken(refused)
        present: list[bytes | None] = []
        for batch in self._batches(refused, _size_of):
            present += await self._cluster.read([(each.source, each.record[0]) for each in batch])
        for write in await write_in_order(refused, present, self._attempt):
            self._leave_out(write, f"would be a duplicate in {escape(self._duplicates[write.number])}")

    async def _leave_out_overtaken(self, batch: list[Write]) -> None:
        if self.undo is not None and batch:
            await self.undo.later.follow()
            for write in filter(self.undo.is_overtaken, batch):
                self._leave_out(write)

    async def _write_unique(self, batch: list[Write]) -> list[Write]:
        """Write the records that unique indexes accept, and return the others. One duplicate fails its whole entry."""
        if await self._attempt(batch):
            return []
        if not (half := len(batch) // 2):
            return batch
        return await self._write_unique(batch[:half]) + await self._write_unique(batch[half:])

    async def _attempt(self, batch: list[Write]) -> bool:
        """False: a unique index has refused this part of an undo."""
        if len(batch) > CHANGES_MAX:  # So many rows exchange their values.
            return False
        try:
            await self._write_batch(batch)
        except NotUnique as error:
            if self.undo is None:
                raise
            self._duplicates.update(dict.fromkeys((each.number for each in batch), str(error)))
            return False
        return True

    async def _write_batch(self, batch: list[Write]) -> None:
        attempts = Counter[int]()
        while batch := [each for each in batch if each.number not in self._left_out]:
            changes = [(each.source, each.record, each.expected) for each in batch]
            piece_bytes = self._room_bytes if sum(map(_size_of, batch)) > self._room_bytes else 0
            self.is_writing = True
            try:
                positions = await self._cluster.write(
                    changes, is_forced=self._choices.is_forced, piece_bytes=piece_bytes
                )
            except (InvalidRequest, VersionTooNew):
                self.is_writing = False
                raise
            self.is_writing = False
            if not positions:
                self.written += len(batch)
                return
            changed = [batch[position] for position in positions]
            values = await self._cluster.read([(each.source, each.record[0]) for each in changed])
            for position, write, current in zip(positions, changed, values, strict=True):
                attempts[write.number] += 1
                if attempts[write.number] == ATTEMPTS_MAX or not self._is_harmless(write, current):
                    self._leave_out(write)
                batch[position] = write._replace(expected=self._expectation(write.source, current))

    def _is_harmless(self, write: Write, current: bytes | None) -> bool:
        """Whether the record has the checked value in other bytes, or has got the new value meanwhile."""
        if current is None:
            return write.expected is None
        digest_of = self.formats[write.source].digest
        known = [digest_of(value) for value in (write.record[1], write.expected) if value is not None]
        return (digest := digest_of(current)) is not None and digest in known

    def _leave_out(self, write: Write, why: str = "has changed during the import") -> None:
        """Raises Failed unless this is an undo."""
        text = f"line {write.number:,}: {self.formats[write.source].label(write.record[0])} {why}"
        if self.undo is None:
            raise Failed(text)
        if write.number not in self._left_out:
            self._left_out.add(write.number)
            self.counts.update({Outcome.CONFLICT: 1, Outcome.ADD if write.is_new else Outcome.CHANGE: -1})
            self.on_conflict(text)


def _size_of(write: Write) -> int:
    return record_bytes(write.record, write.expected)


def entry_limit(program: object) -> int:
    """The largest entry of the cluster of a `Service`, or of objects with the default settings."""
    settings = program.settings if isinstance(program, Service) else Settings()
    return min(settings.entry_max_bytes, settings.batch_limit_bytes)


def room_bytes(sources: Iterable[Source], entry_max_bytes: int) -> int:
    """How much of an entry is left for records of these sources."""
    return entry_max_bytes - sum(len("".join(each.name).encode()) + 8 for each in sources) - _ENTRY_BYTES


def record_bytes(record: tuple[bytes, bytes, int], expected: bytes | None) -> int:
    """What a record takes of that room."""
    return len(record[0]) + len(record[1]) + len(expected or b"") + _CHANGE_BYTES
