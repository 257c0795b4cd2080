"""`Import`: checks all lines of a file against the types and the cluster, and then writes them (docs/design/import.md)."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum
from typing import Final, TypeVar

from ...aio.service import Service
from ...config import Settings
from ...errors import InvalidRequest, VersionTooNew
from ...machines.program.records.records import CHANGES_MAX
from ...machines.program.records.sources import Source
from ..support.exits import Failed
from .cluster import Cluster
from .line_format import Formats, Line
from .plan import Plan, Write

T = TypeVar("T")

BATCH_BYTES_MAX: Final = 256 << 10
"""A larger record is a batch of its own."""

LINE_BYTES_MAX: Final = 8 << 20
"""JSON may need several times the bytes of the largest entry."""

ATTEMPTS_MAX: Final = 5
"""How often a batch is sent while its records are written again with equal values."""

_CHANGE_BYTES: Final = 32
_ENTRY_BYTES: Final = 64
"""The most that the encoding adds to each record, and to an entry."""


class Outcome(Enum):
    """What an import does with a line."""

    ADD = "add"
    CHANGE = "change"
    UNCHANGED = "unchanged"
    NOT_EDITED = "not_edited"
    CONFLICT = "conflict"


@dataclass(frozen=True)
class Choices:
    """entry_max_bytes: the limit of the cluster."""

    is_forced: bool
    only_edited: bool
    entry_max_bytes: int


class Import:
    """One import.

    counts: the checked lines by their outcome.
    written: the records that are known to be written. is_writing: the outcome of a further batch is unknown.
    """

    def __init__(self, cluster: Cluster, plan: Plan, choices: Choices) -> None:
        self._cluster, self._plan, self._choices = cluster, plan, choices
        self.formats: Final = Formats(cluster.sources, cluster.id, cluster.version)
        self.counts: Final = Counter[Outcome]()
        self.written = 0
        self.is_writing = False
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
            wanted = [line for line in batch if self._is_wanted(line)]
            self.counts[Outcome.NOT_EDITED] += len(batch) - len(wanted)
            values = await self._cluster.read([(line.source, line.record[0]) for line in wanted])
            writes = []
            for line, current in zip(wanted, values, strict=True):
                outcome = self._outcome(line, current)
                self.counts[outcome] += 1
                if outcome in (Outcome.ADD, Outcome.CHANGE):
                    await self._require_writable(line)
                    writes.append(self._write_for(line, current))
                if outcome is not Outcome.UNCHANGED:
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

    def _is_wanted(self, line: Line) -> bool:
        try:
            if line.source not in self._readable:
                self._cluster.require_readable(line.source)
                self._readable.add(line.source)
        except Failed as error:
            raise Failed(f"line {line.number:,}: {error}") from error
        return not self._choices.only_edited or line.digest != line.exported

    def _outcome(self, line: Line, current: bytes | None) -> Outcome:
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
            self._cluster.require_fitting(line.source, line.record[1])
        except Failed as error:
            raise Failed(f"line {line.number:,}: {error}") from error

    def _write_for(self, line: Line, current: bytes | None) -> Write:
        write = Write(line.number, line.source, line.record, self._expectation(line.source, current))
        if (size_bytes := record_bytes(write.record, write.expected)) > self._room_bytes:
            fits_alone = record_bytes(write.record, None) <= self._room_bytes
            remedy = "; --force sends only the new value" if fits_alone else ": remove this line"
            raise Failed(
                f"line {line.number:,}: the record needs {size_bytes:,} bytes in the log, "
                f"and an entry has room for {self._room_bytes:,}{remedy}"
            )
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
        for batch in self._batches(
            self._plan.writes(), lambda each: record_bytes(each.record, each.expected)
        ):
            await self._write_batch(batch)
            self.written += len(batch)
            progress(self.written / self.planned)

    async def _write_batch(self, batch: list[Write]) -> None:
        changed = batch
        for _ in range(ATTEMPTS_MAX):
            changes = [(each.source, each.record, each.expected) for each in batch]
            self.is_writing = True
            try:
                positions = await self._cluster.write(changes, is_forced=self._choices.is_forced)
            except (InvalidRequest, VersionTooNew):
                self.is_writing = False
                raise
            self.is_writing = False
            if not positions:
                return
            changed = [batch[position] for position in positions]
            values = await self._cluster.read([(each.source, each.record[0]) for each in changed])
            for position, write, current in zip(positions, changed, values, strict=True):
                if not self._is_harmless(write, current):
                    raise self._changed(write)
                batch[position] = write._replace(expected=self._expectation(write.source, current))
        raise self._changed(changed[0])

    def _is_harmless(self, write: Write, current: bytes | None) -> bool:
        """Whether the record has the checked value in other bytes, or has got the new value meanwhile."""
        if current is None:
            return write.expected is None
        digest_of = self.formats[write.source].digest
        known = [digest_of(value) for value in (write.record[1], write.expected) if value is not None]
        return (digest := digest_of(current)) is not None and digest in known

    def _changed(self, write: Write) -> Failed:
        label = self.formats[write.source].label(write.record[0])
        return Failed(f"line {write.number:,}: {label} has changed during the import")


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
