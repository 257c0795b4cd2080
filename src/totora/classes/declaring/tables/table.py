"""`Table`: the mapping through which commands and queries use many rows, and `TableView`: a range of its keys."""

from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, MutableMapping, ValuesView
from itertools import islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any, ClassVar, Final, NoReturn, Self, cast, overload

from ....errors import ConfigurationError, InvalidRequest
from ....rules import Rule
from ...store.containers.rows import Span
from ...transactions.draft import Draft
from ...transactions.indexes.declaration import Declaration
from ...transactions.indexes.index import Index
from ...transactions.paging import OMITTED, accepted_before, require_limit
from ...transactions.running import follows
from ...transactions.transaction import current, within_call
from ...values.hints import SHOWN_MAX
from ...values.key_type import KeyType
from .store import Store

_NO_DEFAULT = sentinel("_NO_DEFAULT")

_ONLY_AS_ATTRIBUTE: Final = (
    "a table exists only in a transactional object: annotate an attribute, as in `accounts: Table[str, Account]`, "
    "and assign nothing to it, or `Table()` if it has indexes"
)
_ONLY_IN_CLASS: Final = "declare an index in the body of the class, after `name: Table[K, V] = Table()`"


class TableView[K, V](Mapping[K, V]):
    """The rows of a `Table` whose keys are in a range, in the order of the keys.

    `Table.range` and `Table.prefix` return one.

    It copies nothing, and a command can change its records in place. `reversed` works on it, and on its keys, values
    and items.
    """

    __slots__ = ("_start", "_stop", "_store")

    _store: Store
    _start: Any
    _stop: Any

    def __init__(self, *_: object, **__: object) -> None:
        raise ConfigurationError(_ONLY_AS_ATTRIBUTE)

    @classmethod
    def _of(cls, store: Store, start: Any = None, stop: Any = None) -> Self:
        view = object.__new__(cls)
        view._store = store
        view._start = start
        view._stop = stop
        return view

    @property
    def _keys(self) -> KeyType:
        return cast(KeyType, self._store.keys)

    def __getitem__(self, key: K) -> V:
        if key not in self:
            raise KeyError(key)
        return cast(V, self._store.get(key))

    def __contains__(self, key: object) -> bool:
        checked = self._keys.checked(key)
        if (self._start is not None and checked < self._start) or (
            self._stop is not None and not checked < self._stop
        ):
            return False
        return self._store.draft().has(checked)

    def __len__(self) -> int:
        return sum(len(keys) for keys, _ in self._spans())

    def __bool__(self) -> bool:
        return any(self._spans())

    def _spans(self) -> Iterator[Span]:
        return self._store.draft().in_order().spans(self._start, self._stop)

    def __iter__(self) -> Iterator[K]:
        return within_call(self._store.draft().keys(self._start, self._stop, reverse=False))

    def __reversed__(self) -> Iterator[K]:
        return within_call(self._store.draft().keys(self._start, self._stop, reverse=True))

    def __repr__(self) -> str:
        count = len(self)
        return f"<{type(self).__name__} {f'of {count:,}' if count > SHOWN_MAX else dict(self.items())}>"

    def __reduce__(self) -> tuple[Any, ...]:
        """Let `copy` and `pickle` produce a dictionary."""
        return dict, (list(self.items()),)

    def _items(self, *, reverse: bool) -> Iterator[tuple[K, V]]:
        store = self._store
        draft = store.draft()
        if store.is_only_read:
            return within_call(self._scan(draft, reverse=reverse))
        # Outside of a transaction, each read goes through the store again, so that it sees the latest rows.
        get = store.get if current() is None else draft.get
        return within_call((key, get(key)) for key in (reversed(self) if reverse else iter(self)))

    def _scan(self, draft: Draft, *, reverse: bool) -> Iterator[tuple[K, V]]:
        return draft.scan(self._start, self._stop, reverse=reverse)

    def copy(self) -> dict[K, V]:
        """Return a dictionary with the same keys and records. A loop over this copy may add keys to the table."""
        if not follows(Rule.OWN_VIEWS):
            raise AttributeError(f"{type(self).__name__!r} object has no attribute 'copy'")
        return dict(self.items())

    def keys(self) -> TableKeys[K]:
        """Return the keys, in their order."""
        return _Keys(self)

    def values(self) -> TableValues[V]:
        """Return the values, in the order of their keys."""
        return _Values(self)

    def items(self) -> TableItems[K, V]:
        """Return the keys with their values, in the order of the keys."""
        return _Items(self)

    def range(
        self, start: K | tuple[Any, ...] | None = None, stop: K | tuple[Any, ...] | None = None
    ) -> TableView[K, V]:
        """Return the rows whose keys are `start` or greater, and less than `stop`. None means no limit.

        If the keys are tuples, a limit may have only their first items: `range(("ann", 2026), ("bob",))`.
        """
        return self._within(self._keys.bound(start), self._keys.bound(stop))

    def prefix(self, prefix: str | tuple[Any, ...]) -> TableView[K, V]:
        """Return the rows whose keys begin with this text, or with these items of a tuple: `prefix(("ann",))`."""
        return self._within(*self._keys.range_of(prefix))

    def _within(self, start: Any, stop: Any) -> TableView[K, V]:
        starts, stops = (
            [each for each in pair if each is not None] for pair in ((self._start, start), (self._stop, stop))
        )
        return TableView[K, V]._of(self._store, max(starts, default=None), min(stops, default=None))

    def page(
        self, limit: int, *, after: K | None = None, before: K | None = OMITTED, reverse: bool = False
    ) -> dict[K, V]:
        """Return the first `limit` rows, as a dictionary that a query can return. It is empty after the last page.

        after: the last key of the previous page, which need not exist any more.
        before: the first key of a page, in place of `after`. The result has the last `limit` rows before it.
        reverse: begin with the greatest key.
        """
        before = accepted_before(before, "TableView")
        require_limit(limit)
        if before is None:
            return self._page_after(limit, after, reverse=reverse)
        if after is not None:
            raise InvalidRequest("a page has either `after` or `before`")
        return dict(reversed(self._page_after(limit, before, reverse=not reverse).items()))

    def _page_after(self, limit: int, after: K | None, *, reverse: bool) -> dict[K, V]:
        last = None if after is None else self._keys.checked(after)
        keys = reversed(self._within(None, last)) if reverse else iter(self._within(last, None))
        following = (key for key in keys if key != last)
        draft = self._store.draft()
        # These keys come from the table itself, so a transaction can skip the key check in `store.get`.
        get = self._store.get if current() is None else draft.get
        return {key: get(key) for key in islice(following, min(limit, draft.count))}


class Table[K, V](TableView[K, V], MutableMapping[K, V]):
    """A mutable mapping in the order of its keys, for an attribute of a `Transactional` class::

        class Ledger(Transactional):
            accounts: Table[str, Account]

    Each item is stored as one row, so a call costs only as much as the rows that it uses. A command changes records in
    place: `self.accounts["ann"].cents += 5`. A query gets copies.

    Keys are `str`, `int`, `UUID`, or tuples of them. A key of another type raises TypeError, also in a read. Values are
    dataclasses, structs, pydantic models or plain values. A loop over a table may delete keys, but not add any.

    To find records by their fields, write `= Table()` after the annotation, and declare an `index` or a `unique` one.

    Until the version in `converted=` is in force, it has the order of the dictionary that it replaces. Ranges and pages
    do not.
    """

    __slots__ = ()
    __totora_not_plain__: ClassVar[str] = "derive the class from Transactional, or use a dict"
    """The remedy if this type is used in a plain class."""

    def __new__(cls, *_: object, **__: object) -> Self:
        """Create the placeholder that `Table()` puts into the body of a class, so that indexes can name the table."""
        if _ or __:
            raise ConfigurationError(_ONLY_AS_ATTRIBUTE)
        return cast(Self, DeclaredTable())

    @overload
    def index[*Fields](self, fields: Callable[[V], tuple[*Fields]]) -> Index[K, V, *Fields]: ...  # pyright: ignore[reportOverlappingOverload]

    @overload
    def index[F](self, fields: Callable[[V], F]) -> Index[K, V, F]: ...

    def index(self, fields: Callable[[V], Any]) -> Any:
        """Declare an `Index` in the body of the class. The function only names one field, or a tuple of them::

            checks: Table[UUID, Check] = Table()
            by_ping = checks.index(lambda c: (c.account, c.last_ping))

        Each node derives it from the rows. So you can add, change and remove it without a migration, unless stored rows
        lack an indexed field that `__post_init__` fills in.
        """
        raise ConfigurationError(_ONLY_IN_CLASS)

    @overload
    def unique[*Fields](self, fields: Callable[[V], tuple[*Fields]]) -> Index[K, V, *Fields]: ...  # pyright: ignore[reportOverlappingOverload]

    @overload
    def unique[F](self, fields: Callable[[V], F]) -> Index[K, V, F]: ...

    def unique(self, fields: Callable[[V], Any]) -> Any:
        """Declare an `Index` that allows no duplicates. The function names the fields, as for `index`::

            by_name = checks.unique(lambda c: (c.account, c.name))

        A command, an import or a migration fails with `NotUnique` if it ends with a new duplicate. A record with None
        or NaN in one of the fields is no duplicate. The program must execute its commands at the leader.
        """
        raise ConfigurationError(_ONLY_IN_CLASS)

    def __getitem__(self, key: K) -> V:
        draft = (store := self._store).draft()
        value: V = draft.get(key if type(key) is store.plain else draft.checked(key))
        return value

    def __setitem__(self, key: K, value: V) -> None:
        self._store.put(key, value)

    def __delitem__(self, key: K) -> None:
        self._store.remove(key)

    def __len__(self) -> int:
        return self._store.draft().count

    def __bool__(self) -> bool:
        return self._store.draft().count > 0

    def __contains__(self, key: object) -> bool:
        return self._store.draft().contains(key)

    def __iter__(self) -> Iterator[K]:
        return within_call(self._store.draft().all_keys(reverse=False))

    def __reversed__(self) -> Iterator[K]:
        return within_call(self._store.draft().all_keys(reverse=True))

    def _scan(self, draft: Draft, *, reverse: bool) -> Iterator[tuple[K, V]]:
        return draft.scan_all(reverse=reverse)

    def setdefault(self, key: K, default: Any = None) -> V:
        """Return the value of a row, which is added first if it does not exist::

            self.accounts.setdefault("ann", Account()).cents += 5

        The result is the record of the row, so a command can change it in place.
        """
        try:
            return self[key]
        except KeyError:
            self[key] = default
        return self[key]

    if not TYPE_CHECKING:  # Type checkers use the signatures of `MutableMapping.pop`.

        def pop(self, key, default=_NO_DEFAULT):
            """Delete a row, and return its value. If it does not exist, return the default, or raise KeyError::

                account = self.accounts.pop("ann", None)

            Like a deletion, this is a conflict for the undo of an earlier write, even if the row does not exist.
            """
            try:
                value = self[key]
            except KeyError:
                self._store.miss(key)
                if default is _NO_DEFAULT:
                    raise
                return default
            del self[key]
            return value

    def popitem(self) -> tuple[K, V]:
        """Delete the last row, and return its key and value. Raises KeyError if the table is empty."""
        keys = reversed(self)
        try:
            key = next(keys)
        except StopIteration:
            raise KeyError("popitem(): dictionary is empty") from None
        return key, self.pop(key)

    def clear(self) -> None:
        """Delete all rows."""
        self._store.clear()


class DeclaredTable:
    """The result of `Table()`.

    It stays in the class, so that subclasses can add indexes. Each object has its real table.
    """

    __slots__ = ()

    def index(self, fields: Callable[[Any], object]) -> Declaration:
        return Declaration(self, fields, is_unique=False)

    def unique(self, fields: Callable[[Any], object]) -> Declaration:
        return Declaration(self, fields, is_unique=True)

    def _refuse(self, *_: object) -> NoReturn:
        raise ConfigurationError(_ONLY_AS_ATTRIBUTE)

    __getitem__ = __setitem__ = __contains__ = _refuse

    def __repr__(self) -> str:
        return "Table()"


class _Keys[K](KeysView[K]):
    def __init__(self, view: TableView[K, Any]) -> None:
        super().__init__(view)
        self._view: Final = view

    def __iter__(self) -> Iterator[K]:
        return iter(self._view) if follows(Rule.OWN_THREAD) else super().__iter__()

    def __reversed__(self) -> Iterator[K]:
        return reversed(self._view)


class _Values[V](ValuesView[V]):
    def __init__(self, view: TableView[Any, V]) -> None:
        super().__init__(view)
        self._view: Final = view

    def __iter__(self) -> Iterator[V]:
        return map(itemgetter(1), self._view._items(reverse=False))

    def __reversed__(self) -> Iterator[V]:
        return map(itemgetter(1), self._view._items(reverse=True))


class _Items[K, V](ItemsView[K, V]):
    def __init__(self, view: TableView[K, V]) -> None:
        super().__init__(view)
        self._view: Final = view

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return self._view._items(reverse=False)

    def __reversed__(self) -> Iterator[tuple[K, V]]:
        return self._view._items(reverse=True)


# These are the public names. The classes keep their own, because those can appear in the error of a command, which
# replicas compare.
TableKeys = _Keys
TableValues = _Values
TableItems = _Items
