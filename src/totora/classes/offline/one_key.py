"""Selects the parts of a snapshot that are needed to show one key.

A table saves its parts in the order of their keys, so `totora state --key` needs no index to find the right one.

Plain classes and ready-made objects are read completely. So is the whole state if a part is damaged, or if the log has
a transaction that every node executes.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import groupby
from typing import Any, Final

from ...raft.storage.snapshot_format import UnreadPart
from ...state.apply.parts import PIECE_BYTES, is_continued, parts_of
from ..declaring.tables.attribute import RowAttribute
from ..objects import Objects
from ..saving.footer import without_checksums
from ..snapshots.sorted_tables import SortedTables
from ..store.changes import Name
from ..store.parts import head_of
from ..store.pieces import first_key

type KeyIn = Callable[[str, RowAttribute], Any]
"""Gives the wanted key for a table of the object with this name, or None if no row of it is wanted."""

_Part = list[UnreadPart]
"""The chunks in a snapshot file that together hold one part of the state."""


class Selection:
    """Reads the parts of a snapshot that are needed for one key, and skips the other parts of sorted tables.

    Raises StorageError or ValueError if the snapshot is damaged.

    parts: in their order, each verified.
    incomplete: the tables that lack parts.
    """

    def __init__(self, objects: Objects, pieces: Iterable[UnreadPart], key_in: KeyIn) -> None:
        self._tables: Final = SortedTables(objects.objects)
        self._key_in: Final = key_in
        self.parts: Final[list[bytes]] = []
        self.incomplete: Final[set[Name]] = set()
        parts = _joined(pieces)
        # A snapshot begins with the time and the kept results of calls. An empty part ends that section.
        for part in parts:
            if not self._read(part):
                break
        for name, group in groupby(parts, self._table_of):
            if name is None:
                for part in group:
                    self._tables.note(self._read(part))
            else:
                self._select(name, list(group))
        if self.incomplete:
            self.parts[-1] = without_checksums(self.parts[-1], map(".".join, self.incomplete))

    def _read(self, part: _Part) -> bytes:
        (data,) = parts_of(piece.read() for piece in part)
        self.parts.append(data)
        return data

    def _table_of(self, part: _Part) -> Name | None:
        beginning = part[0].beginning
        return next((name for name in self._tables.found if beginning.startswith(head_of(*name), 1)), None)

    def _select(self, name: Name, parts: list[_Part]) -> None:
        """Read the only part of a table that can have the key: the last one that begins at or before it.

        The search uses the unverified beginnings of parts. So the parts on which its result depends are verified too:
        the following one, and both ends of the table.
        """
        attribute, deciding = self._tables.found[name], {0, len(parts) - 1}
        if (key := self._key_in(name[0], attribute)) is not None:
            at = bisect_right(parts, key, 1, key=partial(_first_key, name, attribute)) - 1
            self._read(parts[at])
            deciding = (deciding | {min(at + 1, len(parts) - 1)}) - {at}
        for at in deciding:
            parts[at][0].verify()
        if key is None or len(parts) > 1:
            self.incomplete.add(name)


def _joined(pieces: Iterable[UnreadPart]) -> Iterator[_Part]:
    part: _Part = []
    for piece in pieces:
        part.append(piece)
        if not is_continued(piece.beginning):
            yield part
            part = []
        elif piece.size_bytes <= PIECE_BYTES:
            # This chunk is flagged as continued in the next one, but tables never split their data into such small
            # chunks. Verify it, because a damaged flag would merge the next part of the snapshot into this one.
            piece.verify()


def _first_key(name: Name, attribute: RowAttribute, part: _Part) -> Any:
    assert attribute.keys is not None, "it is a table"
    start = len(head_of(*name))
    key = first_key(memoryview(part[0].beginning)[1 + start :])
    if key is None:
        # The first key does not fit into the bytes that were read so far, so read the whole part.
        (whole,) = parts_of(piece.read() for piece in part)
        key = first_key(memoryview(whole)[start:])
    return attribute.keys.decode(key or b"")
