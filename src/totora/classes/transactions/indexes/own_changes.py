"""`OwnChanges`: the indexes as one command sees them, with the records that it has assigned, deleted or changed."""

from collections.abc import Iterable
from itertools import compress
from operator import attrgetter, is_not
from typing import Any, Final

from ...store.containers.rows import Rows
from ..draft import Draft
from ..running import running_here
from .definitions import Definition
from .entries import entries_of, index_in

COMPARISONS_WARNED: Final = 2_000_000
"""The number of record comparisons at which a command gets a warning that its index lookups are slow.

Each lookup compares all mutable records that the command has read, so about 2,000 lookups of new records reach this.
"""


def index_for_command(draft: Draft, index: Definition) -> Rows:
    """Return the contents of an index, including the uncommitted changes of the current command.

    Raises TypeError if the command has given an indexed field a value of the wrong type.
    """
    if draft.observer is None:
        if not (draft.values or draft.noted_keys()):
            return index_in(draft.rows, index)
        draft.observer = OwnChanges(draft)
    own = draft.observer
    assert isinstance(own, OwnChanges), "only indexes observe drafts"
    return own.follow(draft, index)


class OwnChanges:
    """Keeps the indexes of a table up to date with the uncommitted changes of one command.

    It uses the stored entries until a record differs from its row. Then it changes a copy of them, which is never
    committed.

    Records do not report changes in place. So each read of an index compares the indexed fields of all mutable records
    that the command has read or assigned.

    touched: the keys that the draft has read, assigned or deleted since the last read of an index.
    """

    def __init__(self, draft: Draft) -> None:
        self.touched: Final[list[Any]] = [*draft.noted_keys(), *draft.values]
        self._definitions: Final = entries_of(draft.rows).definitions
        self._copy: Rows | None = None
        """A copy of the transaction's rows, in which only the index entries are updated with the command's changes."""
        self._heads: Final[dict[Any, list[bytes]]] = {}
        """The current sort values of each row whose indexed fields the command has changed, by the key of the row.

        A list has the encoded fields for each index of the table. It is empty for a deleted row.
        """
        self._watched: Final = _Watched(self._definitions.orders)
        self._comparisons = 0

    def follow(self, draft: Draft, index: Definition) -> Rows:
        touched, watched = self.touched, self._watched
        if watched.keys:
            touched.extend(watched.changed_keys())
            self._count(len(watched.keys), index)
        # A key stays in `touched` if its record is refused, because the command may catch the error.
        while touched:
            self._update(draft, touched[-1])
            touched.pop()
        return index_in(self._copy or draft.rows, index)

    def _count(self, comparisons: int, index: Definition) -> None:
        before = self._comparisons
        self._comparisons += comparisons
        if before < COMPARISONS_WARNED <= self._comparisons and (running := running_here()) is not None:
            running.many_lookups(index.label)

    def _update(self, draft: Draft, key: Any) -> None:
        record = draft.values.get(key)
        new = self._heads_of(draft, key, record) if key in draft.values else []
        if (old := self._heads.get(key)) is None:
            fields = self._definitions.fields_in((self._copy or draft.rows).get(key))
            old = [] if fields is None else [index.head(fields) for index in self._definitions.all]
        if old != new:
            self._move(draft, key, old, new)
        if type(record) in draft.store.codec.mutable:
            self._watched.put(key, record)
        else:
            self._watched.discard(key)

    def _heads_of(self, draft: Draft, key: Any, record: object) -> list[bytes]:
        try:
            return [
                b"".join([index.packed(at, getattr(record, name)) for at, name in enumerate(index.fields)])
                for index in self._definitions.all
            ]
        except (TypeError, AttributeError) as error:
            raise TypeError(f"{draft.store.name_of(key)} does not fit its indexes: {error}") from None

    def _move(self, draft: Draft, key: Any, old: list[bytes], new: list[bytes]) -> None:
        self._copy = self._copy or Rows(draft.rows)
        tail = self._definitions.pack_key(key)
        for at, entries in enumerate(entries_of(self._copy).indexes):
            if old[at : at + 1] != new[at : at + 1]:
                if old:
                    entries.remove(old[at] + tail)
                if new:
                    entries.put(new[at] + tail, key)
        self._heads[key] = new


class _Watched:
    """Detects changes in place to the indexed fields of mutable records, by remembering their last values.

    The values are kept in one list for each field, which is the fastest to compare.
    """

    def __init__(self, fields: Iterable[str]) -> None:
        self.keys: Final[list[Any]] = []
        self._records: Final[list[Any]] = []
        self._columns: Final[list[tuple[attrgetter[Any], list[Any]]]] = [
            (attrgetter(each), []) for each in fields
        ]
        self._lists: Final = self.keys, self._records, *(column for _, column in self._columns)
        self._positions: Final[dict[Any, int]] = {}

    def changed_keys(self) -> list[Any]:
        changed: list[Any] = []
        for get, column in self._columns:
            if (now := list(map(get, self._records))) != column:
                changed += compress(self.keys, map(is_not, now, column, strict=False))
        return changed

    def put(self, key: Any, record: object) -> None:
        at = self._positions.setdefault(key, len(self.keys))
        values = key, record, *(get(record) for get, _ in self._columns)
        for items, value in zip(self._lists, values, strict=True):
            items[at : at + 1] = (value,)

    def discard(self, key: Any) -> None:
        """Stop watching a record. The last record moves into its position, so that no list is shifted."""
        if key in self._positions:
            at = self._positions[self.keys[-1]] = self._positions[key]
            del self._positions[key]
            for items in self._lists:
                items[at] = items[-1]
                items.pop()
