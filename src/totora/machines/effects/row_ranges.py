"""Pages: the leader's bytes of rows that no command has changed. They make the rows of all replicas equal (`equal_rows`)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from ...core.version_numbers import includes, program_of
from ..classes.tables.store import Store
from ..objects import Objects
from ..store.changes import TypeAgreed
from ..store.containers.rows import Rows
from ..store.effects import Page
from ..store.equal_rows import ALL, Name
from ..store.steps import Steps
from .tables import tables_of

ROWS_MAX: Final = 4_096
BYTES_MAX: Final = 128 << 10
"""The pages that are appended together end with the row that reaches one of these limits. A node applies them in one step."""

_ENCODE: Final = msgspec.msgpack.Encoder().encode
_DECODE_ROWS: Final = msgspec.msgpack.Decoder(list[bytes]).decode


def unequal_tables(objects: Objects, version: int) -> dict[Name, Store]:
    """The attributes that need pages, of the objects that exist in this version."""
    present = {
        name
        for name, each in objects.objects.items()
        if includes(version, each.__totora__.since) and not 0 < each.__totora__.removed <= program_of(version)
    }
    extents = objects.equal_rows.extents
    return {
        name: store
        for name, store in tables_of(objects).items()
        if name[0] in present and extents.get(name) != ALL
    }


def next_pages(objects: Objects, tables: Mapping[Name, Store], rows_of: Mapping[Any, Rows]) -> list[Page]:
    """The pages that follow the applied ones. rows_of: the rows of each store at the end of the log."""
    pages: list[Page] = []
    count = size_bytes = 0
    for name, store in tables.items():
        start, stop = objects.equal_rows.extents.get(name, b""), ALL
        keys: list[Any] = []
        rows: list[bytes] = []
        spans = rows_of[store].spans(_key(store, start))
        for key, row in (item for span in spans for item in zip(*span, strict=True)):
            if count >= ROWS_MAX or size_bytes >= BYTES_MAX:
                stop = _ENCODE([key])
                break
            keys.append(key)
            rows.append(row)
            count, size_bytes = count + 1, size_bytes + len(row) + len(_ENCODE(key))
        if keys or stop == ALL:
            pages.append(Page(*name, store.keys is not None, start, stop, _ENCODE(keys), _ENCODE(rows)))
        if stop != ALL:
            break
    return pages


def apply_pages(objects: Objects, pages: Iterable[Page | TypeAgreed]) -> Steps[None]:
    """Take the types and rows of the leader. A release without an attribute only notes how far it is equal."""
    tables, equal = tables_of(objects), objects.equal_rows
    for page in pages:
        name = page.owner, page.attribute
        if isinstance(page, TypeAgreed):
            yield from objects.agree(page)
            continue
        if (store := tables.get(name)) is not None:
            if page.is_table != (store.keys is not None):
                equal.forget(
                    name
                )  # The release of the leader has one row where this one has a table, or the reverse.
                continue
            _replace(store, page)
        # A command that every node has executed may have ended the earlier pages.
        if not page.start or equal.extents.get(name) == page.start:
            equal.extend(name, page.stop)


def _replace(store: Store, page: Page) -> None:
    store.end_set_up()
    theirs = dict(zip(store.decode_keys(page.keys), _DECODE_ROWS(page.rows), strict=True))
    spans = store.rows.spans(_key(store, page.start), _key(store, page.stop))
    mine = {key: row for span in spans for key, row in zip(*span, strict=True)}
    if mine != theirs:
        for key in mine:
            if key not in theirs:
                store.rows.remove(key)
        for key, row in theirs.items():
            store.rows.put(key, row)
        store.replica.__totora__.waiters.wake()


def _key(store: Store, bound: bytes) -> Any:
    return store.decode_keys(bound)[0] if bound else None
