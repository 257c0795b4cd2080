"""`Entries`: the contents of all indexes of a table. They are updated and copied together with its `Rows`."""

from itertools import compress
from operator import attrgetter
from typing import Any, Final

from ....state.machine.steps import Steps
from ...store.containers.rows import Rows
from .definitions import UNREADABLE, Definition, Definitions
from .ordering import pack_all
from .sorting import Sorter


class Entries:
    """The contents of all indexes of a table. Each readable row has one entry in each index.

    It is always complete, so neither a read nor a copy ever has to build it.

    indexes: for each index, a sorted map from each entry (the sort key of a row) to the key of that row.
    unreadable: the number of rows whose indexed fields this release cannot decode.
    """

    __slots__ = ("definitions", "indexes", "unreadable")

    def __init__(self, definitions: Definitions, indexes: list[Rows], unreadable: int = 0) -> None:
        self.definitions: Final = definitions
        self.indexes: Final = indexes
        self.unreadable = unreadable

    @classmethod
    def empty(cls, definitions: Definitions) -> Entries:
        return cls(definitions, [Rows() for _ in definitions.all])

    def copy(self) -> Entries:
        return Entries(self.definitions, [Rows(each) for each in self.indexes], self.unreadable)

    def emptied(self) -> Entries:
        return Entries.empty(self.definitions)

    def replace(self, key: Any, old: bytes | None, new: bytes | None) -> None:
        definitions, indexes = self.definitions, self.indexes
        before, after = definitions.fields_in(old), definitions.fields_in(new)
        self.unreadable += (after is None and bool(new)) - (before is None and bool(old))
        if before == after:
            return
        tail = b""
        for index in definitions.all:
            if before is None or after is None or index.values_of(before) != index.values_of(after):
                tail = tail or definitions.pack_key(key)
                if before is not None:
                    indexes[index.position].remove(index.head(before) + tail)
                if after is not None:
                    indexes[index.position].put(index.head(after) + tail, key)

    @classmethod
    def build(cls, definitions: Definitions, rows: Rows) -> Steps[Entries]:
        """Build all indexes of these rows, in steps.

        Each call of a built-in function handles only a few thousand rows, so that other threads can run in between too.
        """
        sorters = [Sorter() for _ in definitions.all]
        unreadable = 0
        for keys, stored in rows.spans():
            try:
                found = list(map(definitions.decode, stored))
            except UNREADABLE:
                found = list(map(definitions.fields_in, stored))
                is_read = [each is not None for each in found]
                unreadable += is_read.count(False) - stored.count(b"")
                keys, found = list(compress(keys, is_read)), list(compress(found, is_read))
            tails = pack_all(definitions.pack_key, keys)
            columns = {
                name: pack_all(order.pack, list(map(attrgetter(name), found)))
                for name, order in definitions.orders.items()
            }
            for index, sorter in zip(definitions.all, sorters, strict=True):
                parts = zip(*(columns[name] for name in index.fields), tails, strict=True)
                sorter.add(map(b"".join, parts), keys)
            yield len(stored)
        indexes: list[Rows] = []
        for sorter in sorters:
            entries = yield from sorter.result()
            indexes.append(entries)
        return cls(definitions, indexes, unreadable)


def entries_of(rows: Rows) -> Entries:
    """Return the index contents that belong to these rows. Their table must have indexes."""
    entries = rows.derived
    assert isinstance(entries, Entries), "all rows of a table have its indexes"
    return entries


def index_in(rows: Rows, index: Definition) -> Rows:
    """Return the contents of one index of these rows, which map each sort key to the key of its row."""
    return entries_of(rows).indexes[index.position]
