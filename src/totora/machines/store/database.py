"""`Database`: the rows of all transactional objects by their stored names, and their agreed types.

It needs no class of the user. A process without the application can apply the changes of a log, and gets the leader's bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import chain
from types import GenericAlias
from typing import Any, Final, TypeAlias
from uuid import UUID

import msgspec

from ...schema.schema import Compound, Kind
from ...schema.translation import keys_and_values
from .changes import Agreed, Name, RowsWritten, TableCleared, TypeAgreed
from .containers.rows import Rows
from .effects import RowRange
from .equal_rows import ALL, EqualRows
from .parts import EncodedParts
from .pieces import collection_head

ONLY_KEY: Final = 0
"""The key of the one row of an attribute that is no table."""

_DECODE_ROWS: Final = msgspec.msgpack.Decoder(list[bytes | None]).decode
_DECODE_KEYS: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_ENCODE: Final = msgspec.msgpack.Encoder().encode


class StoredTable:
    """The rows of one attribute. An object has it from its creation, so that it works in a unit test without a database.

    decode_keys: reads an encoded list of keys, and raises ValueError. None: it is no table, and has one row with `ONLY_KEY`.
    """

    __slots__ = ("decode_keys", "is_table", "rows")

    def __init__(self, rows: Rows, decode_keys: Callable[[Any], list[Any]] | None) -> None:
        self.rows, self.is_table = rows, decode_keys is not None
        self.decode_keys: Callable[[Any], list[Any]] = decode_keys or msgspec.msgpack.decode

    def key_at(self, bound: bytes) -> Any:
        """The key in a limit of a `RowRange`; None: there is no limit."""
        return self.decode_keys(bound)[0] if bound else None


Version: TypeAlias = dict[StoredTable, Rows]
"""The rows of all tables at one entry. Later changes of the database do not affect them, so any thread can read them."""


class Database:
    """tables: those of the objects. Any other one is created from its agreed type, with its first change.

    agreed: the *agreed type* of each table, attribute and queue. Every value that the leader writes to it fits this type. It
        is empty unless the leader alone has executed the last command of the user. A change replaces the mapping.
    """

    def __init__(self, tables: Mapping[Name, StoredTable]) -> None:
        self.tables: Final = dict(tables)
        self.agreed: Mapping[Name, Agreed] = {}
        self.equal_rows: Final = EqualRows()

    def version(self) -> Version:
        """Its cost depends only on the number of tables, because it shares all chunks that nobody changes."""
        return {table: table.rows.copy() for table in self.tables.values()}

    def checksums(self) -> dict[str, int]:
        """The checksums of the bytes of all tables, as a snapshot has them."""
        found: dict[str, int] = {}
        for name, table in self.tables.items():
            encoded = EncodedParts(name, table.rows, is_table=table.is_table)
            for _, add_to_checksum in encoded.parts():
                add_to_checksum()
            found |= encoded.checksums
        return found

    def _table(self, name: Name) -> StoredTable:
        if name not in self.tables:
            agreed = self.agreed[name]
            keys = (
                GenericAlias(list, _key_class(agreed.schema.parameter(0).kind)) if agreed.is_table else None
            )
            self.tables[name] = StoredTable(
                Rows(), None if keys is None else msgspec.msgpack.Decoder(keys).decode
            )
        return self.tables[name]

    # -- changes

    def agree(self, change: TypeAgreed) -> None:
        self.agreed = {**self.agreed, (change.owner, change.attribute): change.agreed}

    def write(self, change: RowsWritten) -> int:
        """Returns the number of rows. Raises ValueError if the table cannot have one of the keys."""
        name = change.owner, change.attribute
        table, agreed = self.tables.get(name) or self._table(name), self.agreed.get(name)
        if agreed is not None and agreed.is_table is not table.is_table:
            self.equal_rows.forget(name)
            return _write_other_form(table, change)
        rows, keys = table.rows, table.decode_keys(change.keys)
        for key, row in zip(keys, _DECODE_ROWS(change.rows), strict=True):
            if row is not None:
                rows.put(key, row)
            elif rows.get(key) is not None:
                rows.remove(key)
        if not table.is_table:  # All nodes now have the leader's bytes of its only row.
            self.equal_rows.extend(name, ALL)
        return len(keys)

    def clear(self, change: TableCleared) -> None:
        table = self._table(name := (change.owner, change.attribute))
        if table.is_table:
            table.rows = table.rows.emptied()
        else:
            self.equal_rows.forget(name)
            table.rows.put(ONLY_KEY, _ENCODE({}))

    def replace(self, change: RowRange) -> bool:
        """Take the rows of the leader between two keys. Returns whether this node had other ones."""
        table = self._table(name := (change.owner, change.attribute))
        if change.is_table != table.is_table:
            # The release of the leader has one row where this one has a table, or the reverse.
            self.equal_rows.forget(name)
            return False
        theirs = dict(zip(table.decode_keys(change.keys), msgspec.msgpack.decode(change.rows), strict=True))
        spans = table.rows.spans(table.key_at(change.start), table.key_at(change.stop))
        mine = {key: row for span in spans for key, row in zip(*span, strict=True)}
        self.equal_rows.add_range(name, change.start, change.stop)
        if mine == theirs:
            return False
        for key in mine:
            if key not in theirs:
                table.rows.remove(key)
        for key, row in theirs.items():
            table.rows.put(key, row)
        return True


def _key_class(kind: Kind) -> Any:
    """The annotation for keys of this type, without its constraints."""
    if isinstance(kind, Compound) and kind.kind == "tuple":
        return GenericAlias(tuple, tuple(map(_key_class, kind.of)))
    return {"str": str, "int": int, "UUID": UUID}[kind.kind if isinstance(kind, Compound) else str(kind)]


def _write_other_form(table: StoredTable, change: RowsWritten) -> int:
    """The attribute is a table in one of the two releases, and a dictionary in the other."""
    rows = _DECODE_ROWS(change.rows)
    if table.is_table:
        items = keys_and_values(rows[0] or b"")
        table.rows = table.rows.emptied()
        for key, row in zip(table.decode_keys(_ENCODE(items[::2])), items[1::2], strict=True):
            table.rows.put(key, bytes(row))
        return len(items)
    items = list(keys_and_values(table.rows.get(ONLY_KEY) or b""))
    whole = dict(zip(map(bytes, items[::2]), map(bytes, items[1::2]), strict=True))
    for key, new in zip(map(bytes, _DECODE_KEYS(change.keys)), rows, strict=True):
        if new is None:
            whole.pop(key, None)
        else:
            whole[key] = new
    table.rows.put(
        ONLY_KEY, b"".join((collection_head(True, len(whole)), *chain.from_iterable(whole.items())))
    )
    return len(whole)
