"""How a program uses the state outside of any call: before an object is in use, or in a unit test."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

from ..containers.rows import Rows
from ..drafts.draft import Draft, RowStore
from ..written.check import Checks

ATTACHED_MAX: Final = 64
"""So many of the latest values of an attribute stay attached after a call of the object, because each call encodes them again."""


class _Read(NamedTuple):
    """A value, with its content and its row when it was read or stored."""

    value: Any
    content: bytes | None
    row: bytes | None


class Attached:
    """The values that were read before the object is in use, so that `ledger.admins.append("root")` has its usual effect.

    A value is attached until its row is replaced, or until it is assigned to another row.
    """

    def __init__(self, store: RowStore) -> None:
        self._store: Final = store
        self._reads: Final[dict[Any, _Read]] = {}
        self._keys: Final[dict[int, Any]] = {}
        """The keys of `_reads`, by the ID of the value."""

    def get(self, key: Any, row: bytes) -> Any:
        """The value of a row. The same row gives the same object."""
        read = self._reads.get(key)
        if read is not None and read.row is row:
            return read.value
        self.attach(key, value := self._store.codec.decode(row))
        return value

    def attach(self, key: Any, value: Any) -> None:
        """The row of this key has this value now."""
        self._drop(key)
        self._reads[key] = _Read(value, self._store.codec.content_of(value), self._store.rows.get(key))
        self._keys[id(value)] = key

    def is_at(self, key: Any, value: Any) -> bool:
        return key in self._reads and self._reads[key].value is value

    def detach(self, value: Any) -> None:
        if id(value) in self._keys:
            self._drop(self._keys[id(value)])

    def store_changes(self) -> str:
        """Store the values that were changed in place. Returns the name of one, or an empty text. Raises InvalidRequest."""
        store, changed = self._store, ""
        for key, read in list(self._reads.items()):
            if store.rows.get(key) is not read.row:
                self._drop(key)
            elif store.codec.content_of(read.value) != read.content:
                self._drop(key)  # A value that cannot be stored fails once.
                store.rows.put(key, store.encode(key, read.value, Checks.EITHER))
                self.attach(key, read.value)
                changed = store.name_of(key)
        for key in list(islice(self._reads, max(0, len(self._reads) - ATTACHED_MAX))):
            self._drop(key)
        return changed

    def _drop(self, key: Any) -> None:
        if (read := self._reads.pop(key, None)) is not None:
            self._keys.pop(id(read.value), None)


class OutsideDraft(Draft):
    """Reads the stored rows, which a call may change at any time, also during a loop.

    attached: None: a read gives a copy.
    """

    __slots__ = ("_attached",)

    def __init__(self, store: RowStore, rows: Rows, attached: Attached | None) -> None:
        super().__init__(store, rows, False, None)
        self._attached: Final = attached

    def get(self, key: Any) -> Any:
        if self._attached is None or (row := self.store.rows.get(key)) is None:
            return super().get(key)
        return self._attached.get(key, row)

    def keys(self, start: Any, stop: Any, *, reverse: bool) -> Iterator[Any]:
        store = self.store
        for keys, _ in store.rows.copy().spans(start, stop, reverse=reverse):
            for key in keys:
                if store.rows.get(key) is not None:
                    count = store.rows.count
                    yield key
                    if store.rows.count > count:
                        raise self.added_in_loop()
