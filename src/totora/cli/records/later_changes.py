"""`LaterChanges`: which records the log has written or deleted since a point (docs/design/import.md#records-of-the-past).

The present values cannot tell that. A record that is missing may have been added again, and deleted on purpose.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, TypeAlias

import msgspec

from ...aio.points import Wanted, is_after
from ...core.batch import Batch, Kind
from ...core.version_numbers import program_of
from ...errors import Compacted
from ...machines.classes.idempotency import KEYS
from ...machines.classes.metadata import name_of_call
from ...machines.classes.timers import TIMERS
from ...machines.program.records.records import RECORDS
from ...machines.program.records.sources import NO_KEY, CounterSource, DictSource
from ...machines.store.changes import Change, Name, RecordsImported, RowsWritten, TableCleared, TimerFired
from ...schema.models import encode
from ...types import LogIndex
from ..inspection.calls import CallReader
from ..inspection.pairing import EffectsOfCalls
from ..support.exits import Failed
from .cluster import Cluster
from .plan import Plan, Touch

_Touched: TypeAlias = Iterator[tuple[Name, bytes | None, bool]]
"""The source, the key or None for all keys, and whether the record is deleted."""

_MIGRATION: Final = "a migration"
_ITEMS: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_DECODE: Final = msgspec.msgpack.decode


class LaterChanges:
    """Reads the log after the entry `at` into the plan. until: the last entry of the mistake, if the user has named it.

    index: the last entry that it has read. gap: why it may have missed changes; None: it has seen all.
    """

    def __init__(self, cluster: Cluster, plan: Plan, at: LogIndex, until: Wanted | None) -> None:
        self._cluster, self._plan, self._until = cluster, plan, until
        self._sources: Final = {each.name: each for each in cluster.sources}
        self._effects: Final = EffectsOfCalls()
        self._is_undone = until is not None
        self.at: Final = at
        self.index = at
        self.gap: str | None = None
        self._version_at_end = 0
        self._undone_commands: Final[set[str]] = set()

    @property
    def undone_version(self) -> int:
        """The version after the mistake if that consists only of migrations, so that unmigrated values are wanted; else 0."""
        return self._version_at_end if self._undone_commands == {_MIGRATION} else 0

    async def follow(self) -> None:
        """Read all entries that are committed now. Raises Failed if they cannot show what `until` needs."""
        log = self._cluster.log
        end, start = await log.read_index(None), self.index + 1
        if isinstance(self._until, int) and not self.at < self._until <= end:
            raise Failed(
                f"--until needs an entry after {self.at:,}, the point of the file, and up to {end:,}"
            )
        if self.index == self.at <= end:
            await self._effects.begin_at(log, start := self.at)
        while start <= end:
            try:
                batches, _ = await log.load_page(start, end, None)
            except Compacted as error:
                if (start := error.first_index) > self.index + 1:
                    self.gap = f"the log no longer has the entries {self.index + 1:,} to {start - 1:,}"
                continue
            for batch in batches:
                self._read(batch)
            start = self.index + 1
        if self.gap is not None and self._until is not None:
            raise Failed(f"{self.gap}: leave out --until, or use totora restore --at")

    def _read(self, batch: Batch) -> None:
        self._effects.add(batch)
        self._is_undone = self._is_undone and not is_after(batch, self._until or 0)
        if self._is_undone:
            self._version_at_end = max(self._version_at_end, program_of(batch.machine_version))
        for each in self._effects.migrations if batch.first_index > self.index else ():
            self._note(batch.first_index, b"", self._of_effects(each.changes))
        calls = map(bytes, batch.payloads()) if batch.kind == Kind.ENTRIES else ()
        for index, call in enumerate(calls, batch.first_index):
            if index > self.index:
                effects = self._effects.of(index)
                self._note(
                    index, call, self._of_call(call) if effects is None else self._of_effects(effects.changes)
                )
        self.index = batch.last_index

    def _note(self, index: LogIndex, call: bytes, touched: _Touched) -> None:
        try:
            found = [each for each in touched if each[0] in self._sources]
        except (ValueError, LookupError, TypeError):
            self.gap = f"these objects cannot read entry {index:,}"
            return
        named = CallReader(None).read(call) if found else None
        command = _MIGRATION if named is None else f"{named.object}.{named.command}"
        is_undone = index <= self._until if isinstance(self._until, int) else self._is_undone
        if found and is_undone:
            self._undone_commands.add(command)
        self._plan.add_touches(
            (self._sources[name], key, Touch(index, command, is_deleted, is_undone))
            for name, key, is_deleted in found
        )

    def _of_effects(self, changes: Iterable[Change]) -> _Touched:
        for change in changes:
            if isinstance(change, TableCleared):
                yield (change.owner, change.attribute), None, True
            elif isinstance(change, TimerFired) and not change.is_executed:
                # The entry lacks its call. Of the ready-made objects with records, a timer can call only a counter.
                counters = (name for name, each in self._sources.items() if isinstance(each, CounterSource))
                yield from ((name, NO_KEY, False) for name in counters)
            elif isinstance(change, RecordsImported) and not change.conflicts:
                yield from ((change.names[each.source], each.key, False) for _, each in change.changes)
            elif isinstance(change, RowsWritten) and (
                source := self._sources.get((change.owner, change.attribute))
            ):
                for key, row in zip(_ITEMS(change.keys), _DECODE(change.rows), strict=True):
                    packed = NO_KEY if source.key_hint is None else encode(source.decode_key(bytes(key)))
                    yield source.name, packed, row is None

    def _of_call(self, call: bytes) -> _Touched:
        """A call that every node executes counts even if its condition has failed, because the log lacks its outcome."""
        owner, _, command = name_of_call(call).rpartition(".")
        source = self._sources.get((owner, ""))
        values: list[Any] = _DECODE(call)[1:] if source or owner in (KEYS, RECORDS) else []
        if owner == KEYS:
            yield from self._of_call(values[2])
        elif (owner, command) == (RECORDS, "write"):
            yield from ((tuple(values[1][position]), key, False) for position, key, *_ in values[2])
        elif isinstance(source, DictSource):
            yield (
                source.name,
                encode(values[0]),
                command == "delete" or (command == "swap" and values[2] is None),
            )
        elif source is not None:
            yield source.name, NO_KEY if isinstance(source, CounterSource) else values[0], command == "remove"
        elif (own := self._cluster.own_objects) and (owner in own or (owner, command) == (TIMERS, "fire")):
            self.gap = "the log lacks the changes of commands that every node executes"
