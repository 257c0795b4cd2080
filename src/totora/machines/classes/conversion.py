"""Lets a transactional class act as the plain class that other members still run (docs/design/transactions.md#conversion).

Other modules use `transaction_for`, `follow_conversion`, `is_converting` and `order_of`. They know nothing else of conversions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import count
from operator import itemgetter
from typing import Any, ClassVar, Final, TypeVar

from ...core.rules import RULES, Rule
from ...errors import InvalidRequest, LocalFailure
from ..store.containers.rows import Rows
from ..transactions.draft import Draft, Lent, RowStore
from ..transactions.running import running_here
from ..transactions.transaction import Transaction
from .metadata import group_of
from .replicated import Replicated
from .tables.store import Store, stores_of

R = TypeVar("R")

_POSITIONS: Final = count()
"""Numbers for keys in the order in which they are added. Only their order matters."""


def transaction_for(replica: Replicated, writes: bool) -> Transaction:
    """A new transaction for a command or a query of this object."""
    own, running = replica.__totora__, running_here()
    if running is None:
        return Transaction(own, writes, RULES)
    rules = running.rules
    return (_PlainCommand if writes and _is_plain(replica, rules) else Transaction)(own, writes, rules)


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
    """Whether a table acts as a dictionary."""
    return store.new_draft is _OrderedDraft


def order_of(rows: Rows) -> list[Any]:
    """The keys in the order of the dictionary that the table replaces. Empty: it has none, or is in the order of its keys."""
    return list(rows.order) if isinstance(rows, _OrderedRows) else []


def _is_plain(replica: Replicated, rules: int) -> bool:
    """Whether a member may execute the commands of this object as those of a plain class, at the current entry."""
    return rules < Rule.TRANSACTIONS or replica.__totora__.version < replica.__totora_converted__


class _PlainCommand(Transaction):
    """A command that keeps its changes if it fails, as it does on members with the plain class."""

    __slots__ = ("_refusal",)

    is_atomic: ClassVar[bool] = False

    def run(self, function: Callable[..., R], values: tuple[Any, ...] = ()) -> R:
        self._refusal: Exception | None = None
        try:
            result = self.execute(function, values)
        except BaseException:
            self._store(has_failed=True)
            raise
        self._store(has_failed=False)
        return result

    def refused(self, error: Exception) -> None:
        self._refusal = error

    def call(self, name: str, replica: Replicated, function: Callable[[], R]) -> R:
        """A command of an object that is not being converted succeeds or fails by itself, and sees the changes so far."""
        if _is_plain(replica, self.rules):
            return function()
        self.commit(self._checked())
        self.effects.clear()
        self.staged.clear()
        for each in group_of(replica).objects.values():
            if not _is_plain(each, self.rules):
                for store in stores_of(each).values():
                    self.drafts.pop(store, None)  # No earlier value may be stored after that command.
        try:
            return Transaction(self.own, True, self.rules).run(function)
        finally:
            for draft in self.drafts.values():
                draft.resume()

    def ask(self, name: str, function: Callable[[], R]) -> R:
        return function()

    def _store(self, *, has_failed: bool) -> None:
        try:
            if self._refusal is not None:
                self._stop_if_members_differ(self._refusal)
            try:
                self.commit(self._checked())
            except InvalidRequest as error:
                self._stop_if_members_differ(error)
                if not has_failed:
                    raise
                self.drop()
        except BaseException:
            self.drop()
            raise

    def _checked(self) -> list[tuple[Draft, list[tuple[Any, bytes]]]]:
        """An object in two places becomes two copies here, but later commands of a plain class change both places."""
        encoded = self.encoded()
        seen: set[int] = set()
        for store, draft in self.drafts.items():
            for key, value in draft.written.items():
                for each in store.codec.mutable_objects(value):
                    if id(each) in seen:
                        self._stop_if_members_differ(
                            InvalidRequest(
                                f"{store.name_of(key)} has an object that is also in another place"
                            )
                        )
                        return encoded
                    seen.add(id(each))
        return encoded

    def _stop_if_members_differ(self, refusal: Exception) -> None:
        """Raises LocalFailure if a member with the plain class may acknowledge what rows have refused.

        Any outcome would be wrong then, and a majority of converted members would make that member discard the write.
        """
        used = (store.replica.__totora_converted__ for store in self.drafts)
        if (running := running_here()) is not None and running.may_have_older_members(max(used, default=1)):
            raise LocalFailure(
                f"{refusal}. Members with the plain class accept this, so this node cannot follow them: start the previous "
                "release here, correct the command and its data, and take a snapshot on each node before you convert the class"
            ) from refusal


class _OrderedRows(Rows):
    """order: the keys in the order in which they were added, each with its position. Copies share it."""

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
    """Loops over a real dictionary, so that they have its order and its errors.

    A copy of that for each command would cost too much. So this draft changes it at once, and `drop` undoes that.
    """

    __slots__ = ("_order", "_positions")

    def __init__(self, store: RowStore, rows: Rows, keeps_all: bool, lent: Lent | None) -> None:
        super().__init__(store, rows, keeps_all, lent)
        assert isinstance(rows, _OrderedRows), "the rows and the drafts of a table are replaced together"
        self._order: Final = rows.order
        self._positions: dict[Any, int | None] = {}
        """The position of each key that was added or removed; None: it had none."""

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
