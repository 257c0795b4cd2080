"""Copies the leader's encoded rows into the log, one range of keys at a time.

Afterwards all replicas have the same bytes, even for rows that no command has changed (`equal_rows`).
"""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from ..declaring.tables.store import Store
from ..program.program import Program
from ..store.changes import Name
from ..store.database import Version
from ..store.effects import RowRange
from ..store.equal_rows import ALL, Extents

ROWS_MAX: Final = 4_096
BYTES_MAX: Final = 128 << 10
"""The size of one portion when the leader copies its rows into the log. A node applies a portion in one step.

A portion ends with the row that reaches this size, or after `ROWS_MAX` rows.
"""

DECODED_COST: Final = 16
"""A row that the leader must decode counts as this many rows towards `ROWS_MAX`."""

_ENCODE: Final = msgspec.msgpack.Encoder().encode


def next_ranges(
    program: Program, extents: Extents, tables: Mapping[Name, Store], rows_of: Version
) -> list[RowRange]:
    """Build the next row ranges to copy into the log.

    extents: how far each table is copied already.
    rows_of: the rows of each table at the end of the log.
    """
    ranges: list[RowRange] = []
    count = size_bytes = 0
    for name, store in tables.items():
        start, stop = extents.get(name, b""), ALL
        fill = program.usability.index_filler(name)
        keys: list[Any] = []
        rows: list[bytes] = []
        for key, row in rows_of[store.table].items(store.table.key_at(start)):
            if count >= ROWS_MAX or size_bytes >= BYTES_MAX:
                stop = _ENCODE([key])
                break
            keys.append(key)
            rows.append(fill(key, row) if fill else row)
            count, size_bytes = (
                count + (DECODED_COST if fill else 1),
                size_bytes + len(row) + len(_ENCODE(key)),
            )
        if keys or stop == ALL:
            ranges.append(RowRange(*name, store.keys is not None, start, stop, _ENCODE(keys), _ENCODE(rows)))
        if stop != ALL:
            break
    return ranges
