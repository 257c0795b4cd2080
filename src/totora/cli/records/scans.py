"""`Scans`: the entries that have fetched so many rows of a table that the log names only the table."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from typing import NamedTuple

from ...classes.program.records.sources import Source
from ...types import LogIndex


class Calls(NamedTuple):
    """Some calls of one command, with the entries of the first and the last one."""

    command: str
    number: int
    first: LogIndex
    last: LogIndex


class Scans:
    """Each scan concerns all rows. So a row gets only a summary, or a plan would need time for each pair of them."""

    def __init__(self) -> None:
        self._entries: dict[Source, dict[str, list[LogIndex]]] = {}

    def add(self, source: Source, command: str, entry: LogIndex) -> None:
        """The entries must come in their order."""
        self._entries.setdefault(source, {}).setdefault(command, []).append(entry)

    def between(self, source: Source, after: LogIndex, before: LogIndex | None) -> list[Calls]:
        """One item for each command, the one that has begun last first. before: None: up to the end."""
        found: list[Calls] = []
        for command, entries in self._entries.get(source, {}).items():
            start = bisect_right(entries, after)
            stop = len(entries) if before is None else bisect_left(entries, before)
            if start < stop:
                found.append(Calls(command, stop - start, entries[start], entries[stop - 1]))
        return sorted(found, key=lambda each: each.first, reverse=True)
