"""`FormerValues`: the value that each record had before each entry that the user wants to undo.

A replay of the log in this process finds these values.
"""

import time
from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ....classes.objects import Objects
from ....classes.offline.state_at import open_replay
from ....classes.program.records.lacked import lacked_in_values
from ....classes.program.records.sources import Source
from ....errors import Compacted
from ....offline.past import open_past
from ....state.machine.steps import finish
from ....types import LogIndex
from ...support.cluster_options import ClusterOptions
from ...support.exits import Failed
from ...support.points import source_with
from ...support.text import escape
from .plan import Plan


class Former(NamedTuple):
    """The state of a record before an entry that the user wants to undo.

    value: its encoded value, or None if it did not exist.
    end_ns: when it expires, since 1970, or 0 for never.
    version: the version of the program that was in force.
    lacks: the fields with values that this release cannot read.
    """

    value: bytes | None
    end_ns: int
    version: int
    lacks: str


class FormerValues:
    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._database: Final = plan.database
        self._database.execute(
            "CREATE TABLE former (source, key, entry, value, end_ns, version, lacks, PRIMARY KEY (source, key, entry))"
        )

    def find(self, whole: Objects, options: ClusterOptions, backup: Path | None) -> None:
        """Find and store the former value of each record that the entries to undo have written.

        This replays the backup as far as it has the states before those entries, and a copy of the cluster for the
        rest. The replay also shows whether the imports and undos since then have succeeded.
        """
        touches = self._plan.touches
        entries = touches.entries_to_replay
        done: LogIndex = 0
        if backup is not None:
            with open_past(backup) as past:
                # The backup also has the state before the first entry after its end, but not the outcome of that entry.
                last = past.last_index if touches.is_uncertain(past.last_index + 1) else past.last_index + 1
                has_beginning = past.earliest_index < next(entries(0), 0) <= last
            if has_beginning:
                self._replay(whole, backup, next(entries(0)), last)
                done = last
        first = next(entries(done), None)
        if first is None:
            return
        try:
            with source_with(options, None, first - 1) as (copy, _):
                self._replay(whole, copy, first, None)
        except Compacted as error:
            raise Failed(
                f"no member has the state before entry {first:,} any more: give --data with an earlier backup"
            ) from error

    def _replay(self, whole: Objects, file: Path, first: LogIndex, last: LogIndex | None) -> None:
        touches = self._plan.touches
        with open_replay(file, whole, first - 1) as replay:
            for entry in touches.entries_to_replay(first - 1):
                if last is not None and entry > last:
                    break
                replay.run_to(entry - 1)
                rows = self._rows(whole, entry, replay.time_ns or time.time_ns())
                self._database.executemany("REPLACE INTO former VALUES (?, ?, ?, ?, ?, ?, ?)", rows)
                if touches.is_uncertain(entry):
                    touches.settle(entry, has_succeeded=_is_success(replay.outcome_of(entry)))

    def _rows(self, whole: Objects, entry: LogIndex, time_ns: int) -> Iterator[tuple[object, ...]]:
        """Yield a row of the table `former` for each record that this entry has written.

        The objects must have the state before the entry.
        """
        database = whole.program.database
        version = whole.program.records.program_version or 1
        lacked = whole.program.records.lacked()
        for source, touched in groupby(self._plan.touches.keys_of(entry), itemgetter(0)):
            agreed = database.agreed.get(source.name)
            if source.attribute and agreed and agreed.is_table != (source.key_hint is not None):
                raise Failed(
                    f"{escape(source.label)} was stored in another form at entry {entry:,}, because a dictionary has "
                    "become a table or the reverse: use totora export --at and totora import"
                )
            names = lacked.get(source.name)
            lacked_in = lacked_in_values(database, source, names) if names else None
            for key, value in _values(source, (key for _, key in touched)):
                ttl_ns = source.ttl_ns(key)
                lacks = ", ".join(lacked_in(value)) if lacked_in and value else ""
                yield (
                    self._plan.position_of(source),
                    key,
                    entry,
                    value,
                    ttl_ns and time_ns + ttl_ns,
                    version,
                    lacks,
                )

    def keys(self) -> Iterator[tuple[Source, bytes]]:
        """Yield the collection and the key of each record that the entries to undo have assigned or deleted."""
        for position, key in self._database.execute("SELECT DISTINCT source, key FROM former ORDER BY 1, 2"):
            yield self._plan.sources[position], key

    def before(self, source: Source, key: bytes, entry: LogIndex) -> Former | None:
        """Return the state of a record before an entry, or None if the entry has not written it.

        That includes an entry that has cleared the table while the record did not exist.
        """
        query = "SELECT * FROM former WHERE source = ? AND key = ? AND entry = ?"
        row = self._database.execute(query, (self._plan.position_of(source), key, entry)).fetchone()
        return None if row is None else Former(*row[3:])


def _is_success(outcome: object) -> bool:
    """Whether an import or an undo has succeeded. Its result lists the conflicting records, so it must be empty."""
    return isinstance(outcome, msgspec.Raw) and msgspec.msgpack.decode(outcome) == []


def _values(source: Source, keys: Iterator[bytes | None]) -> Iterator[tuple[bytes, bytes | None]]:
    """Yield each key with its present value, or with None if it is missing. The key None stands for all that exist."""
    for key in keys:
        if key is None:
            yield from (record[:2] for record in finish(source.frozen()))
        else:
            yield key, source.get(key)
