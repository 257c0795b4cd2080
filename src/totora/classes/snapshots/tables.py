"""`TableCapture`: the parts of one table in one snapshot, and the checksums of its decoded values."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import batched, chain, compress, pairwise
from operator import is_not
from typing import Any, Final, cast
from zlib import crc32

from ...errors import SnapshotFailed
from ..declaring.conversion import order_of
from ..declaring.metadata import as_owner
from ..declaring.tables.attribute import RowAttribute
from ..declaring.tables.store import Store
from ..store.containers.rows import CHUNK_MAX, Rows, Span
from ..store.parts import PART_BYTES, head_of, part_of, short_spans
from ..values.checksums import add_checksums, subtract_checksums
from ..values.layout import Layout
from ..values.row_codec import RowCodec

DECODED_ROWS_MAX: Final = 1_024
"""The number of changed rows that are collected before a table's checksums are updated, which has a fixed cost.

The update also happens when the rows reach `PART_BYTES`.
"""


class TableCapture:
    """Saves a table as it is when this object is created. That takes microseconds, and commands may then continue.

    The checksums are sums over the rows. So they follow from those of any earlier copy of the table: subtract the rows that only
    the copy has, and add those that only the table has. A snapshot that is completed becomes that copy for the next one, and one
    that is cancelled changes nothing. Commands record nothing for this.

    checksums: complete after the function of each part was called, in their order.
    """

    def __init__(self, owner: str, attribute: RowAttribute, store: Store, *, sort_sets: bool) -> None:
        self._store: Final = store
        self._label: Final = f"{owner}.{attribute.stored}"
        self._head: Final = head_of(owner, attribute.stored)
        self._sort_sets: Final = sort_sets and not attribute.has_one_encoding
        self._rows: Final = store.settled().copy()
        self._order: Final = order_of(self._rows)
        self._codec: Final = store.codec
        self._base, checksums, _ = store.summed
        self.checksums: Final = {self._label: 0, **checksums}
        # `_update` is no method, because that reference cycle would keep both copies of the rows until the next garbage
        # collection.
        update = partial(_update, self.checksums, self._label, attribute.layout, store, self._codec)
        self._added: Final = _Changed(partial(update, 1))
        self._removed: Final = _Changed(partial(update, -1))

    def parts(self) -> Iterator[tuple[bytes, Callable[[], None]]]:
        """Yield each snapshot part with a function that adds it to the checksums.

        Another thread may call the function.
        """
        # Keep the order of insertion, because a plain class may read this snapshot. The checksums do not depend on it.
        if self._order:
            for span, following in pairwise(chain(short_spans(_in_order(self._rows, self._order)), [None])):
                assert span is not None, "only the last item is None"
                yield self._part(*span), self.compare_all if following is None else lambda: None
            return
        for span, start, stop in self._ranges():
            yield self._part(*span), partial(self._compare, span, start, stop)

    def compare_all(self) -> None:
        """Compute the checksums of the whole table, without encoding any part."""
        for each in self._ranges():
            self._compare(*each)

    def _ranges(self) -> Iterator[tuple[Span, Any, Any]]:
        """Yield each span of rows with the start and stop of a key range, so that the ranges cover all keys."""
        start = None
        spans = short_spans(self._rows.spans()) if self._rows.count else [([], [])]
        for span, following in pairwise(chain(spans, [None])):
            assert span is not None, "only the last item is None"
            stop = None if following is None else following[0][0]
            yield span, start, stop
            start = stop

    def _part(self, keys: list[Any], rows: list[bytes]) -> bytes:
        if self._sort_sets:
            rows = list(map(self._codec.with_sorted_sets, rows))
        return part_of(self._head, keys, rows)

    def _compare(self, span: Span, start: Any, stop: Any) -> None:
        """Update the checksums with the rows between two keys that differ from the last checksummed copy."""
        keys, rows = span
        former = list(self._base.spans(start, stop))
        if len(former) == 1 and former[0][0] == keys:
            former_rows = former[0][1]
            for at in (
                ()
                if former_rows == rows
                else compress(range(len(rows)), map(is_not, rows, former_rows, strict=False))
            ):
                self._removed.add(keys[at], former_rows[at])
                self._added.add(keys[at], rows[at])
        else:
            added = dict(zip(keys, rows, strict=True))
            for key, row in chain.from_iterable(zip(*each, strict=True) for each in former):
                if added.get(key) == row:
                    del added[key]
                else:
                    self._removed.add(key, row)
            for key, row in added.items():
                self._added.add(key, row)
        if stop is None:
            self._added.flush()
            self._removed.flush()
            self._store.remember_checksums(self._rows, self.checksums, self._codec)


def _update(
    checksums: dict[str, int],
    label: str,
    layout: Layout,
    store: Store,
    codec: RowCodec,
    sign: int,
    rows: dict[Any, bytes],
) -> None:
    sums: dict[str, int] = checksums if sign > 0 else {}
    values, decode = {}, codec.decode
    for key, row in rows.items():
        try:
            values[key] = decode(row)
        except MemoryError:
            raise
        except Exception as error:  # An edited `__post_init__` may raise anything.
            if (group := as_owner(store.replica).group) and group.database.agreed:
                # The row cannot be decoded, so use the checksum of its bytes instead of its value.
                # A leader has encoded these bytes, so they are equal on all replicas.
                subtract_checksums(sums, {label: crc32(row)})
                continue
            raise SnapshotFailed(
                f"{store.name_of(key)} cannot be read: {type(error).__name__}: {error}"
            ) from error
    add_checksums(sums, label, layout, values, 0, {})
    if sign < 0:
        subtract_checksums(checksums, sums)


class _Changed:
    """Buffers the changed rows of a table, so that `update` adjusts the table's checksums for many rows at once."""

    def __init__(self, update: Callable[[dict[Any, bytes]], None]) -> None:
        self._update: Final = update
        self._rows: dict[Any, bytes] = {}
        self._size_bytes = 0

    def add(self, key: Any, row: bytes) -> None:
        self._rows[key] = row
        self._size_bytes += len(row)
        if self._size_bytes >= PART_BYTES or len(self._rows) >= DECODED_ROWS_MAX:
            self.flush()

    def flush(self) -> None:
        rows, self._rows, self._size_bytes = self._rows, {}, 0
        if rows:
            self._update(rows)


def _in_order(table: Rows, order: Iterable[Any]) -> Iterator[Span]:
    """Yield the rows of these keys."""
    for keys in map(list, batched(order, CHUNK_MAX, strict=False)):
        yield keys, cast("list[bytes]", list(map(table.get, keys)))
