"""`Import`: checks all lines of a file against the types and the cluster, and then writes them
(docs/appendix/design/transactions.md).

An exported line has a hash of the cluster's ID. It tells a record that was deleted since its export from one that
another cluster never had.

For a unique index, the client asks which rows hold the values that it wants. It writes each row after those that give
up its values. Up to 1,000 rows that exchange values go into one entry.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Final

from ....classes.program.records.sources import Source
from ....errors import InvalidRequest, NotUnique, VersionTooNew
from ....offline.points import Wanted
from ....types import LogIndex
from ...support.exits import Failed
from ...support.text import escape
from .batching import batches, record_bytes, room_bytes, writes_bytes
from .cluster import PIECES_NEED, Cluster
from .history import NEEDS_BACKUP, History, history_of
from .later_changes import LaterChanges
from .line_format import Formats, Line
from .mistake import Mistake
from .past_lines import PastLines
from .plan import Outcome, Plan, Write
from .uniqueness import Uniqueness

BATCH_BYTES_MAX: Final = 256 << 10
"""The maximum size of the records that an import checks or writes together. A larger record is a batch of its own."""

ATTEMPTS_MAX: Final = 5
"""The maximum number of attempts to write a record that others keep rewriting with an equal value."""


@dataclass(frozen=True)
class Choices:
    """The options of one `totora import`.

    entry_max_bytes: the cluster's limit for the size of an entry.
    until: the last entry whose changes the import takes back (--until).
    backup: a backup with the history that the members no longer have (--data).
    """

    is_forced: bool
    only_edited: bool
    entry_max_bytes: int
    until: Wanted | None = None
    backup: Path | None = None
    is_dry_run: bool = False


class Import:
    """Checks the lines of one `totora import` against the cluster, and then writes their records.

    counts: the number of checked lines with each outcome.
    written: the number of records that are known to be written.
    is_writing: the outcome of a further batch is unknown.
    past: decides about lines that `totora export --at` has written from this cluster, or is None if there are none.
        With such lines, a conflict leaves out only its own line.
    on_conflict: gets a sentence about each such line that is left out after it has passed its own check.
    """

    def __init__(self, cluster: Cluster, plan: Plan, choices: Choices) -> None:
        self._cluster, self._plan, self._choices = cluster, plan, choices
        self.formats: Final = Formats(cluster.sources, cluster.id, cluster.version)
        self.counts: Final = Counter[Outcome]()
        self.written = 0
        self.is_writing = False
        self.past: PastLines | None = None
        self.on_conflict: Callable[[str], object] = lambda _: None
        self._too_large: str | None = None
        self._left_out: Final[set[int]] = set()
        self._readable: set[Source] = set()
        self._writable: set[Source] = set()
        self._room_bytes = room_bytes(cluster.sources, choices.entry_max_bytes)
        self._unique: Final = Uniqueness(cluster, plan, self.formats, self._room_bytes)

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
        for batch in batches(lines, lambda line: record_bytes(line.record, None), self._batch_bytes):
            self._plan.add_lines((line.number, line.source, line.record[0]) for line in batch)
            for line in batch:
                await self._note_point(line)
            wanted = [line for line in batch if self._is_wanted(line)]
            self.counts[Outcome.NOT_EDITED] += len(batch) - len(wanted)
            values = await self._cluster.read([(line.source, line.record[0]) for line in wanted])
            writes: list[tuple[Write, bytes | None]] = []
            for line, current in zip(wanted, values, strict=True):
                outcome = self._outcome(line, current)
                self.counts[outcome] += 1
                if outcome in (Outcome.ADD, Outcome.CHANGE):
                    await self._require_writable(line)
                    self._require_complete(line, current)
                    writes.append((self._write_for(line, current), current))
                if outcome in (Outcome.ADD, Outcome.CHANGE, Outcome.CONFLICT):
                    yield line, outcome, current
            self._plan.add_writes(write for write, _ in writes)
            await self._unique.add(writes)
            # Yield to the event loop, so that a signal can cancel this task even if no line has needed a request.
            await asyncio.sleep(0)

    async def end_check(self) -> None:
        """Run the checks that need all lines of the file.

        Raises Failed if two lines are for the same record, or if the cluster would refuse one.
        """
        if repeated := self._plan.repeated():
            first, last, source, key = repeated
            raise Failed(
                f"line {last:,}: the same record of {self.formats[source].label(key)} is in line {first:,}"
            )
        # An import that fails with conflicts has an incomplete plan, so its unique values are not checked.
        if self.past is not None or not self.counts[Outcome.CONFLICT]:
            for write, why in self._unique.remove_duplicates():
                self._leave_out(write, why)
        if self._too_large is not None and (
            refusal := await self._cluster.why_no_pieces(is_dry_run=self._choices.is_dry_run)
        ):
            raise Failed(
                f"{self._too_large}; it cannot be sent in chunks ({refusal}): remove it, or use totora restore"
            )

    def notes(self) -> Iterator[str]:
        """Yield the notes and warnings to print once all lines of the import have been checked."""
        if self.past is not None:
            yield from self.past.notes()
        yield from (f"warning: {each}" for each in self._unique.warnings())
        if self._too_large is not None and self._choices.is_dry_run and not self._cluster.has_catalog:
            yield f"warning: {self._too_large}; it was not checked whether it can be sent in chunks: {PIECES_NEED}"

    async def _note_point(self, line: Line) -> None:
        until = self._choices.until
        if line.at is None or not line.is_from_here:
            if until is not None:
                raise Failed(
                    f"line {line.number:,}: --until needs lines that totora export --at has written of this cluster"
                )
        elif self.past is None:
            later = await self._changes_after(line.at)
            self.past = PastLines(
                later, self._plan, has_end=until is not None, is_forced=self._choices.is_forced
            )
        elif line.at != self.past.later.at:
            raise Failed(
                f"line {line.number:,}: it is of another point than earlier lines: import each export by itself"
            )

    async def _changes_after(self, at: LogIndex) -> LaterChanges:
        cluster = self._cluster
        until = self._choices.until
        mistake = None if until is None else Mistake([(at + 1, None)], until)
        later = LaterChanges(cluster.whole, self._plan.touches, at, mistake)
        async with history_of(cluster.options, cluster.client, self._choices.backup) as history:
            end = await history.end()
            if isinstance(until, int) and not at < until <= end:
                raise Failed(f"--until needs an entry after {at:,}, the point of the file, and up to {end:,}")
            await self._follow(later, history)
        return later

    async def _follow(self, later: LaterChanges, history: History) -> None:
        await later.follow(history)
        if later.gap is not None and self._choices.until is not None:
            remedy = f"{NEEDS_BACKUP}, " if later.is_incomplete else ""
            raise Failed(f"{later.gap}: {remedy}leave out --until, or use totora restore --at")

    def _is_wanted(self, line: Line) -> bool:
        try:
            if line.source not in self._readable:
                self._cluster.require_readable(line.source)
                self._readable.add(line.source)
        except Failed as error:
            raise Failed(f"line {line.number:,}: {error}") from error
        return not (self._choices.only_edited and line.was_stored)

    def _outcome(self, line: Line, current: bytes | None) -> Outcome:
        if line.is_expired:
            return Outcome.EXPIRED
        outcome = self._by_value(line, current)
        if self.past is None or line.at is None or not line.is_from_here or outcome is Outcome.UNCHANGED:
            return outcome
        return self.past.outcome(line, exists=current is not None) or outcome

    def _by_value(self, line: Line, current: bytes | None) -> Outcome:
        if current is None:
            # If the line was exported from this cluster, its record has been deleted since, which is a conflict.
            return Outcome.CONFLICT if line.is_from_here and not self._choices.is_forced else Outcome.ADD
        digest_of = self.formats[line.source].digest
        digest = line.digest if current == line.record[1] else digest_of(current)
        if digest == line.digest or (line.was_stored and digest == line.exported):
            return Outcome.UNCHANGED
        if self._choices.is_forced or (digest is not None and digest == line.exported):
            return Outcome.CHANGE
        initial = None if line.is_from_here else line.source.initial(line.record[0])
        return Outcome.CHANGE if initial is not None and digest_of(initial) == digest else Outcome.CONFLICT

    async def _require_writable(self, line: Line) -> None:
        try:
            if line.source not in self._writable:
                self._cluster.require_writable(line.source)
                await self._cluster.require_known_to_all(line.source)
                self._writable.add(line.source)
            if line.version is not None:
                undone = self.past.later.undone_version if self.past and line.is_from_here else 0
                self._cluster.require_migrated(max(line.version, undone))
            self._cluster.require_fitting(line.source, line.record[1])
        except Failed as error:
            raise Failed(f"line {line.number:,}: {error}") from error

    def _require_complete(self, line: Line, current: bytes | None) -> None:
        """Refuse a line, with Failed, if importing it would lose the fields that its export could not read.

        Only an existing row keeps the fields that a line lacks, and only while the nodes lack them too. That does not
        hold for the records inside the row, which may have been deleted.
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

    @property
    def _batch_bytes(self) -> int:
        return min(BATCH_BYTES_MAX, self._room_bytes)

    # -- writing

    async def write(self, progress: Callable[[float], None]) -> None:
        """Write the planned records, one batch after the other. Raises Failed if one has changed since its check."""
        for groups in batches(self._unique.groups(self._plan.writes()), writes_bytes, self._batch_bytes, len):
            if self.past is not None:
                await self._follow(self.past.later, History(self._cluster.log))
                for write in filter(self.past.is_overtaken, chain.from_iterable(groups)):
                    self._leave_out(write)
            await self._write_groups(groups)
            progress(self.written / (self.planned or 1))

    async def _write_groups(self, groups: list[list[Write]]) -> None:
        """Write these groups of records, if possible in one transaction.

        A command may have taken a unique value since the check, which fails the whole transaction. For lines of `export
        --at`, the groups are then halved until the row is found and left out. Otherwise this raises NotUnique.
        """
        try:
            await self._write_batch(list(chain.from_iterable(groups)))
        except NotUnique as error:
            if self.past is None:
                raise
            if half := len(groups) // 2:
                await self._write_groups(groups[:half])
                await self._write_groups(groups[half:])
            else:
                for write in groups[0]:
                    self._leave_out(write, f"would be a duplicate in {escape(str(error))}")

    async def _write_batch(self, batch: list[Write]) -> None:
        attempts = Counter[int]()
        while batch := [each for each in batch if each.number not in self._left_out]:
            changes = [(each.source, each.record, each.expected) for each in batch]
            piece_bytes = self._room_bytes if writes_bytes(batch) > self._room_bytes else 0
            self.is_writing = True
            try:
                positions = await self._cluster.write(
                    changes, is_forced=self._choices.is_forced, piece_bytes=piece_bytes
                )
            except InvalidRequest, VersionTooNew:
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
        """Whether a concurrent change of a record is no conflict for the import.

        That holds if the record still has the checked value in another encoding, or already has the imported value.
        """
        if current is None:
            return write.expected is None
        digest_of = self.formats[write.source].digest
        known = [digest_of(value) for value in (write.record[1], write.expected) if value is not None]
        return (digest := digest_of(current)) is not None and digest in known

    def _leave_out(self, write: Write, why: str = "has changed during the import") -> None:
        """Skip a planned record because of a conflict, and report it.

        Only an import of lines from `export --at` continues after that. Any other raises Failed.
        """
        text = f"line {write.number:,}: {self.formats[write.source].label(write.record[0])} {why}"
        if self.past is None:
            raise Failed(text)
        if write.number not in self._left_out:
            self._left_out.add(write.number)
            self.counts.update({Outcome.CONFLICT: 1, Outcome.ADD if write.is_new else Outcome.CHANGE: -1})
            self.on_conflict(text)
