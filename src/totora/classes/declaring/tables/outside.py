"""How a program uses the state outside of any call: before an object is in use, or in a unit test."""

from collections.abc import Callable, Iterator
from itertools import islice
from sys import getrefcount
from typing import Any, Final, NamedTuple

from ...store.containers.rows import Rows
from ...transactions.draft import Draft, RowStore
from ...transactions.indexes.unique import require_unique
from ...values.written.check import Checks

ATTACHED_MAX: Final = 64
"""How many of the latest values of an attribute `Attached` keeps watching after a call of the object.

The number is limited, because each call encodes them all again.
"""


class _Read(NamedTuple):
    """A decoded value that the program holds outside of a transaction, with what is needed to notice changes.

    content, row: its encoded content and its stored row, at the time when it was last read or stored.
    """

    value: Any
    content: bytes | None
    row: bytes | None

    def is_held(self) -> bool:
        """Whether anything refers to the value, other than this tuple and the argument of `getrefcount`."""
        return getrefcount(self.value) > 2


class Attached:
    """Watches the values that are read before an object is in use, and stores the changes that are made to them.

    That gives `ledger.admins.append("root")` its usual effect.

    A value is attached until its row is replaced. An assignment stores it, and so does the next call or the start.

    on_change: gets the name of a row with a change that no assignment has stored. Release 0.4.0 lost such a change.
    """

    def __init__(self, store: RowStore, on_change: Callable[[str], None]) -> None:
        self._store, self._on_change = store, on_change
        self._reads: Final[dict[Any, _Read]] = {}
        self._has_reported = False

    def get(self, key: Any, row: bytes) -> Any:
        """Return the value of a row. The same row gives the same object."""
        read = self._reads.get(key)
        if read is None or read.row is not row:
            self._reads.pop(key, None)
            self._attach(key, self._store.codec.decode(row))
        elif not self._has_reported and not read.is_held() and self._is_changed(read):
            # Report a value that was changed in place and then dropped without an assignment. Release 0.4.0 discarded
            # such a change, because each read gave a copy.
            self._has_reported = True
            self._on_change(self._store.name_of(key))
        return self._reads[key].value

    def assigned(self, key: Any, value: Any) -> None:
        """Record that a row was assigned.

        The object that was read from this row earlier is watched for changes only if it is the assigned value.
        """
        read = self._reads.pop(key, None)
        if read is not None and read.value is value:
            self._attach(key, value)

    def store_changes(self) -> None:
        """Store the values that were changed in place. Raises InvalidRequest if one cannot be stored."""
        for key in list(self._reads):
            self._store_change(key)
        for key in list(islice(self._reads, max(0, len(self._reads) - ATTACHED_MAX))):
            del self._reads[key]

    def _store_change(self, key: Any) -> None:
        # The value leaves `_reads` before it is encoded, so that one that cannot be stored fails only once.
        store, read = self._store, self._reads.pop(key)
        if store.table.rows.get(key) is not read.row:
            return
        if not self._is_changed(read):
            self._reads[key] = read
            return
        row = store.encode(key, read.value, Checks.EITHER)
        require_unique(store.table.rows, Draft(store, store.table.rows, False, None), [(key, row)])
        store.table.rows.put(key, row)
        self._attach(key, read.value)
        self._on_change(store.name_of(key))

    def _is_changed(self, read: _Read) -> bool:
        return self._store.codec.content_of(read.value) != read.content

    def _attach(self, key: Any, value: Any) -> None:
        self._reads[key] = _Read(value, self._store.codec.content_of(value), self._store.table.rows.get(key))


class OutsideDraft(Draft):
    """Gives access to the rows of an attribute outside of any transaction.

    It reads the stored rows, which a call may change at any time, also during a loop.

    attached: watches the values that are read. If it is None, a read gives a copy.
    """

    __slots__ = ("_attached",)

    def __init__(self, store: RowStore, rows: Rows, attached: Attached | None) -> None:
        super().__init__(store, rows, False, None)
        self._attached: Final = attached

    def get(self, key: Any) -> Any:
        if self._attached is None or (row := self.store.table.rows.get(key)) is None:
            return super().get(key)
        return self._attached.get(key, row)

    def keys(self, start: Any, stop: Any, *, reverse: bool) -> Iterator[Any]:
        store = self.store
        for keys, _ in store.table.rows.copy().spans(start, stop, reverse=reverse):
            for key in keys:
                if store.table.rows.get(key) is not None:
                    count = store.table.rows.count
                    yield key
                    if store.table.rows.count > count:
                        raise self.added_in_loop()
