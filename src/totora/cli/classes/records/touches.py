"""`Touches`: the entries that have assigned, deleted or fetched each record since a point, in a temporary database."""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from ....classes.program.records.sources import Source
from ....types import LogIndex
from .scans import Calls, Scans

_ALL_KEYS: Final = 0
"""What the database has as the key if an entry has cleared a table. Real keys are bytes."""


class Touch(NamedTuple):
    """The fact that an entry has assigned, deleted or fetched a record.

    is_undone: the entry is among those that the user wants to undo.
    returns_to: if the entry is itself an undo, it has given the record its state before this entry. Otherwise 0.
    is_certain: False for an import or an undo of which the log does not show whether it has succeeded.
    is_fetch: the entry has only fetched the mutable row. That looks the same as setting a field to the value that it
        has.
    scans: the fetches of the whole table that this object stands for, if any. `entry` is then the first of them.
    """

    entry: LogIndex
    command: str
    is_deleted: bool
    is_undone: bool
    returns_to: LogIndex = 0
    is_certain: bool = True
    is_fetch: bool = False
    scans: Calls | None = None

    @property
    def calls(self) -> Calls:
        return self.scans or Calls(self.command, 1, self.entry, self.entry)

    @property
    def verb(self) -> str:
        """What has happened to the record, for a message."""
        if self.is_fetch:
            return "possibly written"
        return "deleted" if self.is_deleted else "written"


class Touches:
    def __init__(self, database: sqlite3.Connection, sources: Sequence[Source]) -> None:
        self._database = database
        self._sources = sources
        self._positions = {source: position for position, source in enumerate(sources)}
        self._scans = Scans()
        database.execute(
            "CREATE TABLE touches (source, key, entry, command, deleted, undone, returns_to, certain, fetched, "
            "PRIMARY KEY (source, key, entry)) WITHOUT ROWID"
        )
        database.execute("CREATE INDEX undone_touches ON touches (entry) WHERE undone")
        database.execute("CREATE INDEX uncertain_touches ON touches (entry) WHERE NOT certain")

    def add(self, touches: Iterable[tuple[Source, bytes | None, Touch]]) -> None:
        """Store what entries have done to records, each given by its collection and key. The key None stands
        for all keys.
        """
        self._database.executemany(
            "REPLACE INTO touches VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", self._rows_without_scans(touches)
        )

    def _rows_without_scans(
        self, touches: Iterable[tuple[Source, bytes | None, Touch]]
    ) -> Iterator[tuple[object, ...]]:
        for source, key, touch in touches:
            if key is not None or not touch.is_fetch:
                yield self._positions[source], _ALL_KEYS if key is None else key, *touch[:-1]
            elif touch.is_certain:
                # Scans with an unknown outcome are left out. They come from an import or an undo, which never sets a
                # field of a fetched row in place.
                self._scans.add(source, touch.command, touch.entry)

    # -- one record

    def in_effect(self, source: Source, key: bytes) -> Iterator[Touch]:
        """Yield the assignments, deletions and fetches of a record that still count, the latest first.

        An undo and all that it has taken back cancel each other.
        """
        # One log entry may clear a table and then write this key.
        # `key DESC` returns that write before the clearing (`_ALL_KEYS`), so it counts as the later of the two.
        query = "SELECT * FROM touches WHERE source = ? AND key IN (?, ?) ORDER BY entry DESC, key DESC"
        limit: LogIndex | None = None
        # A scan of the whole table has read this record only if the record existed then.
        # So scans wait in this list until the loop reaches the preceding write, and are dropped if that is a deletion.
        scans: list[Touch] = []
        for row in self._database.execute(query, (self._positions[source], key, _ALL_KEYS)):
            touch = Touch(*row[2:])
            if limit is not None and touch.entry >= limit:
                continue
            scans += self._scans_between(source, touch.entry, limit)
            if touch.returns_to and touch.is_certain and not touch.is_undone:
                limit = touch.returns_to
                continue
            limit = touch.entry
            if not touch.is_deleted:
                yield from scans
            scans.clear()
            yield touch
        yield from scans
        yield from self._scans_between(source, 0, limit)

    def after(self, source: Source, key: bytes, entry: LogIndex, *, with_fetches: bool) -> list[Touch]:
        """Return the assignments and deletions of a record after this entry, and optionally its fetches, in their
        order.
        """
        query = "SELECT * FROM touches WHERE source = ? AND key IN (?, ?) AND entry > ? ORDER BY entry"
        found = self._database.execute(query, (self._positions[source], key, _ALL_KEYS, entry))
        touches = [Touch(*row[2:]) for row in found]
        if not with_fetches:
            return [each for each in touches if not each.is_fetch]
        return sorted(touches + self._scans_between(source, entry, None), key=lambda each: each.entry)

    def _scans_between(self, source: Source, after: LogIndex, before: LogIndex | None) -> list[Touch]:
        return [
            Touch(each.first, each.command, is_deleted=False, is_undone=False, is_fetch=True, scans=each)
            for each in self._scans.between(source, after, before)
        ]

    # -- the entries to undo

    def entries_to_replay(self, after: LogIndex) -> Iterator[LogIndex]:
        """Yield the entries after `after` at which a replay must stop, in their order.

        These are the entries to undo that have written records, and the imports and undos with an unknown outcome since
        the first of them.
        """
        undone = "SELECT min(entry) AS entry FROM touches WHERE undone AND entry > ?1"
        start = "SELECT min(entry) FROM touches WHERE undone"
        uncertain = f"SELECT min(entry) FROM touches WHERE NOT certain AND entry > max(?1, ({start}))"
        query = f"SELECT min(entry) FROM ({undone} UNION ALL {uncertain})"
        entry = after
        while entry := self._database.execute(query, (entry,)).fetchone()[0]:
            yield entry

    def is_uncertain(self, entry: LogIndex) -> bool:
        query = "SELECT 1 FROM touches WHERE NOT certain AND entry = ? LIMIT 1"
        return self._database.execute(query, (entry,)).fetchone() is not None

    def settle(self, entry: LogIndex, *, has_succeeded: bool) -> None:
        """Record whether an import or an undo with an unknown outcome has succeeded. A failed one has
        written nothing.
        """
        change = "UPDATE touches SET certain = 1" if has_succeeded else "DELETE FROM touches"
        self._database.execute(f"{change} WHERE NOT certain AND entry = ?", (entry,))

    def keys_of(self, entry: LogIndex) -> Iterator[tuple[Source, bytes | None]]:
        """Yield the collection and the key of each record that an entry to undo has written.

        None stands for all keys.
        """
        query = "SELECT source, key FROM touches WHERE undone AND entry = ?"
        for position, key in self._database.execute(query, (entry,)):
            yield self._sources[position], None if key == _ALL_KEYS else key

    def later_writers(self) -> Iterator[tuple[Source, Calls]]:
        """Yield the calls that wrote to a table or collection after an entry to undo did, and stay in effect, by
        command.
        """
        query = (
            "SELECT source, command, count(DISTINCT entry), min(entry), max(entry) FROM touches "
            "JOIN (SELECT source, min(entry) AS first FROM touches WHERE undone GROUP BY source) USING (source) "
            "WHERE NOT undone AND NOT returns_to AND NOT fetched AND entry > first GROUP BY source, command"
        )
        for position, *calls in self._database.execute(query):
            yield self._sources[position], Calls(*calls)
