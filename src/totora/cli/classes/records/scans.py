"""`Scans`: the entries that have fetched so many rows of a table that the log names only the table."""

from bisect import bisect_left, bisect_right
from typing import NamedTuple

from ....classes.program.records.sources import Source
from ....types import LogIndex


class Calls(NamedTuple):
    """Some calls of one command, with the entries of the first and the last one."""

    command: str
    number: int
    first: LogIndex
    last: LogIndex


class Scans:
    """The entries that have fetched so many rows of a table that the log names only the table.

    Each such scan concerns all rows. So a row gets only a summary for each command, or a plan would need time for each
    pair of a row and a scan.
    """

    def __init__(self) -> None:
        self._entries: dict[Source, dict[str, list[LogIndex]]] = {}

    def add(self, source: Source, command: str, entry: LogIndex) -> None:
        """Record that a command has scanned a table in this entry. Entries must be added in their order."""
        self._entries.setdefault(source, {}).setdefault(command, []).append(entry)

    def between(self, source: Source, after: LogIndex, before: LogIndex | None) -> list[Calls]:
        """Summarize the scans of a table between two entries, both excluded, with one item for each command.

        The command whose first scan is the latest comes first. If `before` is None, the range has no end.
        """
        found: list[Calls] = []
        for command, entries in self._entries.get(source, {}).items():
            start = bisect_right(entries, after)
            stop = len(entries) if before is None else bisect_left(entries, before)
            if start < stop:
                found.append(Calls(command, stop - start, entries[start], entries[stop - 1]))
        return sorted(found, key=lambda each: each.first, reverse=True)
