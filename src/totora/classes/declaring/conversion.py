"""Lets the tables of a class act as the dictionaries of the plain class that other members still run.

`plain.transaction` does the same for its commands (docs/appendix/design/transactions.md#conversion).

A member with the plain class may acknowledge a command whose values cannot be stored as rows. If converted members let
it fail, their majority would make that member discard the write. So they stop, unless all members had the converted
class when the entry was appended. The batch records that (`Batch.versions_ahead`), because who is reachable during a
replay says nothing about it.
"""

from collections.abc import Iterator
from itertools import count
from operator import itemgetter
from typing import Any, Final

from ..store.containers.rows import Rows
from ..transactions.draft import Draft, Lent, RowStore
from .replicated import Replicated
from .tables.store import Store, stores_of

_POSITIONS: Final = count()
"""Numbers for keys in the order in which they are added. Only their order matters."""


def is_before_conversion(replica: Replicated) -> bool:
    """Whether the cluster's program version is still below the one in the `converted=` of the object's class."""
    return replica.__totora__.version < replica.__totora_converted__


def follow_conversion(replica: Replicated, version: int) -> None:
    """Let the tables act as dictionaries if this version of the program is before the conversion of their class."""
    is_wanted = version < replica.__totora_converted__
    for store in stores_of(replica).values():
        if store.keys is not None and is_wanted != is_converting(store):
            store.end_set_up()
            if is_wanted:
                order = {key: next(_POSITIONS) for keys, _ in store.rows.spans() for key in keys}
                store.table.rows, store.new_draft = _OrderedRows(order, store.rows), _OrderedDraft
            else:
                store.table.rows, store.new_draft = Rows(store.rows), Draft


def is_converting(store: Store) -> bool:
    """Whether a table still acts as a dictionary, because its class is being converted from a plain one."""
    return store.new_draft is _OrderedDraft


def order_of(rows: Rows) -> list[Any]:
    """Return the keys in insertion order, if the table still acts as a dictionary. Otherwise the list is empty."""
    return list(rows.order) if isinstance(rows, _OrderedRows) else []


class _OrderedRows(Rows):
    """Rows that also remember the insertion order of their keys, as a dictionary does.

    order: the keys in that order, each with its position. `copy` shares it, and `unshared` does not.
    """

    __slots__ = ("order",)

    def __init__(self, order: dict[Any, int], original: Rows | None = None) -> None:
        super().__init__(original)
        self.order: Final = order

    def copy(self) -> Rows:
        return _OrderedRows(self.order, self)

    def unshared(self) -> Rows:
        return _OrderedRows(dict(self.order), self)

    def emptied(self) -> Rows:
        return _OrderedRows(self.order, super().emptied())

    def put(self, key: Any, row: bytes) -> None:
        super().put(key, row)
        self.order.setdefault(key, next(_POSITIONS))

    def update(self, keys: list[Any], rows: list[bytes]) -> None:
        for key in keys:
            self.order.setdefault(key, next(_POSITIONS))
        super().update(keys, rows)


class _OrderedDraft(Draft):
    """A transaction's view of a table that still acts as a dictionary, while its plain class is being converted.

    Loops run over a real dictionary of the keys, so that they have its order and its errors. Copying that dictionary
    for each command would cost too much. So the draft changes it at once, and `drop` undoes the changes.
    """

    __slots__ = ("_order", "_positions")

    def __init__(self, store: RowStore, rows: Rows, keeps_all: bool, lent: Lent | None) -> None:
        super().__init__(store, rows, keeps_all, lent)
        assert isinstance(rows, _OrderedRows), "the rows and the drafts of a table are replaced together"
        self._order: Final = rows.order
        self._positions: dict[Any, int | None] = {}
        """The former position of each key that was added or removed, for `drop`. It is None for a new key."""

    def checked(self, key: Any) -> Any:
        if key not in self._order:
            raise KeyError(key)
        return super().checked(key)

    def contains(self, key: Any) -> bool:
        return key in self._order

    def all_keys(self, *, reverse: bool) -> Iterator[Any]:
        return reversed(self._order) if reverse else iter(self._order)

    def scan_all(self, *, reverse: bool) -> Iterator[tuple[Any, Any]]:
        return ((key, self.get(key)) for key in self.all_keys(reverse=reverse))

    def add(self, key: Any, value: Any) -> None:
        super().add(key, value)
        self._positions.setdefault(key, None)
        self._order[key] = next(_POSITIONS)

    def remove(self, key: Any) -> None:
        super().remove(key)
        self._positions.setdefault(key, self._order.pop(key))

    def clear(self) -> None:
        super().clear()
        self._positions = {**self._order, **self._positions}
        self._order.clear()

    def commit(self, encoded: list[tuple[Any, bytes]]) -> None:
        super().commit(encoded)
        self._positions.clear()

    def drop(self) -> None:
        order = self._order
        for key in self._positions:
            order.pop(key, None)
        if removed := [(key, position) for key, position in self._positions.items() if position is not None]:
            items = sorted([*order.items(), *removed], key=itemgetter(1))
            order.clear()
            order.update(items)
        self._positions.clear()
