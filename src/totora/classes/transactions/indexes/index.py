"""`Index`: the records of a table in the order of some of their fields, and `Page`: a part of them."""

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from itertools import chain
from operator import itemgetter
from typing import Any, ClassVar, Final, Protocol, cast, overload

from msgspec import Raw

from ....class_names import encoded_as
from ....errors import ConfigurationError, InvalidRequest, VersionTooNew
from ....schema.decoding import reader_of
from ....schema.models import is_model
from ...store.containers.rows import Rows
from ..draft import Draft
from ..paging import OMITTED, accepted_before, require_limit
from ..running import HERE
from .cursors import cursor_of, entry_of
from .definitions import Definition
from .entries import entries_of, index_in
from .ordering import END, NONE, SOME, TEXT_END
from .own_changes import index_for_command
from .unique import not_unique, unreadable_rows


class IndexedStore(Protocol):
    """The stored rows of a table (`tables.store.Store`)."""

    unindexed: Collection[str]

    @property
    def is_only_read(self) -> bool: ...

    def settled_draft(self) -> Draft: ...

    def draft(self) -> Draft: ...

    def within_call[V](self, items: Iterator[V]) -> Iterator[V]: ...


@encoded_as("totora.machines.transactions.indexes.index:Page", "totora.machines.indexes.index:Page")
@dataclass
class Page[V]:
    """Records from `Index.page`. A query can return it. Its cursors are text that can go into a URL.

    items: the records, in the direction of the call.
    next: the cursor to pass as `after` to continue, or None on the last page.
    previous: the cursor to pass as `before` to go back, or None if the page is the first one or is empty.
    """

    items: list[V]
    next: str | None
    previous: str | None

    @staticmethod
    def __totora_reader__(model: Any) -> Callable[[Any], Any] | None:
        """Return a decoder for a page of pydantic models, or None for other items, which `reader_of` handles."""
        if not is_model(model):
            return None
        split, read_item = reader_of(Page[Raw]), reader_of(model)

        def read(value: bytes | Raw) -> Any:
            page = split(value)
            page.items = [read_item(each) for each in page.items]
            return page

        return read


class Index[K, V, *Fields]:
    """The records of a table in the order of some fields, and then of their keys. `Table.index` and `Table.unique` declare one.

    `where`, `range` and `prefix` select a part of it, and copy nothing. A loop gives the records, `reversed` gives them from the
    end, and `len` counts them. A command sees its own changes, and can change the records in place. A value of another type than
    its field raises TypeError.
    """

    __slots__ = ("_depth", "_index", "_start", "_stop", "_store")

    __contains__: ClassVar[None] = None
    """The operator `in` is disabled: `email in index` would compare a text with records, and always be false."""

    def __init__(
        self, store: IndexedStore, index: Definition, depth: int = 0, start: bytes = b"", stop: bytes = END
    ) -> None:
        self._store: Final = store
        self._index: Final = index
        self._depth: Final = depth
        """The number of leading fields of the index that `where` has fixed. After `range` or `prefix`, all count.

        While a further field can be selected, `_start` consists of the encoded values of these fields.
        """
        self._start: Final = start
        self._stop: Final = stop

    def __repr__(self) -> str:
        return f"<Index {self._index.label}>"

    # -- selecting

    @overload
    def where[A, *Rest](self: Index[K, V, A, *Rest], a: A, /) -> Index[K, V, *Rest]: ...

    @overload
    def where[A, B, *Rest](self: Index[K, V, A, B, *Rest], a: A, b: B, /) -> Index[K, V, *Rest]: ...

    @overload
    def where[A, B, C, *Rest](
        self: Index[K, V, A, B, C, *Rest], a: A, b: B, c: C, /
    ) -> Index[K, V, *Rest]: ...

    @overload
    def where[A, B, C, D, *Rest](
        self: Index[K, V, A, B, C, D, *Rest], a: A, b: B, c: C, d: D, /
    ) -> Index[K, V, *Rest]: ...

    def where(self, first: Any, /, *others: Any) -> Any:
        """Select the records whose indexed fields have these values. None is a value too.

        The values belong to the first fields of the index that no earlier `where` has used.
        """
        depth = self._depth
        head = self._start + self._packed(depth, first)
        for value in others:
            head += self._packed(depth := depth + 1, value)
        return Index(self._store, self._index, depth + 1, head, head + END)

    def range[A, *Rest](
        self: Index[K, V, A, *Rest], start: A | None = None, stop: A | None = None
    ) -> Index[K, V]:
        """Select the records whose next indexed field is `start` or greater, and less than `stop`.

        The next field is the first one that `where` has not used. A bound of None leaves that end open. A field that is
        None or NaN is in no range.
        """
        self._require_field(self._depth)
        first = SOME if start is None else self._packed(self._depth, start)
        last = END if stop is None else self._packed(self._depth, stop)
        return self._between(first, first if first == NONE else last)

    def prefix[*Rest](
        self: Index[K, V, str, *Rest] | Index[K, V, str | None, *Rest], text: str
    ) -> Index[K, V]:
        """Select the records whose next indexed field, after those used by `where`, begins with this text."""
        stem = self._packed(self._depth, text)
        if self._index.orders[self._depth].declared is not str or stem == NONE:
            raise TypeError(f"a prefix of {self._index.label} needs text, and a next field of type str")
        stem = stem.removesuffix(TEXT_END)
        return self._between(stem, stem + END)

    def _between(self, start: bytes, stop: bytes) -> Index[K, V]:
        head = self._start
        return Index(self._store, self._index, len(self._index.fields), head + start, head + stop)

    def _require_field(self, at: int) -> None:
        if at >= len(self._index.fields):
            raise TypeError(
                f"{self._index.label} has no further field: its fields are {', '.join(self._index.fields)}, and a range "
                "or a prefix comes last"
            )

    def _packed(self, at: int, value: object) -> bytes:
        self._require_field(at)
        if isinstance(value, datetime) and value.utcoffset() is None:
            raise TypeError(f"{self._index.label} needs a time with a zone, such as UTC")
        return self._index.packed(at, value)

    # -- reading

    def _read(self) -> tuple[Draft, Rows]:
        """Return the rows of the table and the contents of this index, as the current call sees them."""
        store, index = self._store, self._index
        draft = store.settled_draft()
        entries = index_in(draft.rows, index) if store.is_only_read else index_for_command(draft, index)
        if count := entries_of(draft.rows).unreadable:
            raise ConfigurationError(f"{index.label} is incomplete, because {unreadable_rows(count)}")
        if (
            store.unindexed
            and not HERE.call.migrating_to
            and any(each in store.unindexed for each in index.fields)
        ):
            raise VersionTooNew(0, f"{index.label} is incomplete until the migration of this release has run")
        return draft, entries

    def _keys(self, entries: Rows, *, reverse: bool) -> Iterator[list[Any]]:
        return map(itemgetter(1), entries.spans(self._start, self._stop, reverse=reverse))

    def keys(self, *, reverse: bool = False) -> list[K]:
        """Return the keys that the records have in their table. No record is decoded."""
        return list(chain.from_iterable(self._keys(self._read()[1], reverse=reverse)))

    def __len__(self) -> int:
        return sum(map(len, self._keys(self._read()[1], reverse=False)))

    def __bool__(self) -> bool:
        return any(self._keys(self._read()[1], reverse=False))

    def __iter__(self) -> Iterator[V]:
        return self._store.within_call(self._records(reverse=False))

    def __reversed__(self) -> Iterator[V]:
        return self._store.within_call(self._records(reverse=True))

    def _records(self, *, reverse: bool) -> Iterator[V]:
        """Iterate over the records that match when the loop begins, except for those that it deletes.

        So a loop always ends, however it changes the indexed fields.
        """
        draft, entries = self._read()
        if not self._store.is_only_read:
            return self._existing(chain.from_iterable(self._keys(entries.copy(), reverse=reverse)))
        return map(
            itemgetter(1), chain.from_iterable(map(draft.scan_keys, self._keys(entries, reverse=reverse)))
        )

    def _existing(self, keys: Iterable[K]) -> Iterator[V]:
        for key in keys:
            # The table is looked up for each key, because outside of a transaction its rows may be replaced between
            # reads.
            if (draft := self._store.draft()).has(key):
                yield draft.get(key)

    def one(self) -> V:
        """Return the only selected record. Raises KeyError if there is none, and NotUnique if there are several."""
        draft, entries = self._read()
        keys: list[Any] = []
        for _, found in entries.spans(self._start, self._stop):
            if len(keys := keys + found) > 1:
                raise not_unique(self._index, keys[0], keys[1])
        if not keys:
            raise KeyError(f"{self._index.label} has no such record")
        return cast(V, draft.get(keys[0]))

    def page(
        self, limit: int, *, after: str | None = None, before: str | None = OMITTED, reverse: bool = False
    ) -> Page[V]:
        """Return a page of up to `limit` records, with cursors for the next and the previous page.

        after: `next` of the previous page. It stays valid if its record is gone, and never leads out of this selection.
            With None or "", the page begins at the start.
        before: `previous` of a page, in place of `after`. The result has the last `limit` records before that page.
        reverse: begin with the last record.

        Raises InvalidRequest for a cursor that is damaged, or belongs to an index with other fields.
        """
        before = accepted_before(before, "Index")
        require_limit(limit)
        if before is None or before == "":
            return self._page_after(limit, after, reverse=reverse)
        if after:
            raise InvalidRequest("a page has either `after` or `before`")
        turned = self._page_after(limit, before, reverse=not reverse)
        return Page(turned.items[::-1], next=turned.previous, previous=turned.next)

    def _page_after(self, limit: int, after: str | None, *, reverse: bool) -> Page[V]:
        index, start, stop = self._index, self._start, self._stop
        if after is not None and after != "":
            last = entry_of(index, after)
            start, stop = (start, min(stop, last)) if reverse else (max(start, last + b"\0"), stop)
        draft, entries = self._read()
        found: list[bytes] = []
        keys: list[Any] = []
        for span in entries.spans(start, stop, reverse=reverse, limit=limit + 1):
            found += span[0]
            keys += span[1]
        del keys[limit:]
        is_scan = keys and self._store.is_only_read
        return Page(
            list(map(itemgetter(1), draft.scan_keys(keys))) if is_scan else [draft.get(key) for key in keys],
            cursor_of(index, found[limit - 1]) if len(found) > limit else None,
            cursor_of(index, found[0]) if after and found else None,
        )
