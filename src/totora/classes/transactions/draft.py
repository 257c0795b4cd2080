"""`Draft`: one attribute as one transaction sees it. It reads rows that nothing changes meanwhile, and keeps its writes apart."""

from collections.abc import Callable, Collection, Iterator
from itertools import chain, starmap
from typing import Any, Final, Protocol

from ...errors import ConfigurationError, InvalidRequest
from ...schema.lost_parts import LostParts
from ...schema.type_info import SetField
from ..store.containers.rows import Rows
from ..store.database import StoredTable
from ..values.unknown_attributes import UnknownAttributes
from ..values.written.check import Checks
from .held import Scanned

SCAN_KEPT_MAX: Final = 10_000
SCAN_KEPT_BYTES_MAX: Final = 16 << 20
"""The number of bytes after which a query's scans of a table stop caching the decoded values.

They also stop when `SCAN_KEPT_MAX` values are cached.
"""

type Encoded = list[tuple[Any, bytes]]
"""The rows that a transaction writes to one table, as pairs of a key and an encoded value."""

_MISSING = sentinel("_MISSING")

_NOT_ENCODED_YET: Final = b""
"""The placeholder row of a new key in a transaction's copy of the rows. The value itself is in `Draft.values`."""


class Codec(Protocol):
    """The encoding of the rows of one attribute (`values.row_codec.RowCodec`)."""

    @property
    def decode(self) -> Callable[[bytes], Any]: ...

    @property
    def mutable(self) -> frozenset[type]: ...

    @property
    def changing(self) -> frozenset[type]: ...

    @property
    def may_change(self) -> bool: ...

    @property
    def is_flat(self) -> bool: ...

    @property
    def has_hooks(self) -> bool: ...

    @property
    def unknown_attributes(self) -> UnknownAttributes: ...

    @property
    def lost_parts(self) -> LostParts | None: ...

    def encode(self, value: Any) -> bytes: ...

    def changed_path(self, value: Any, row: bytes) -> str | None: ...

    def changes(self, row: bytes) -> bool: ...

    def mutable_objects(self, value: Any) -> Iterator[object]: ...

    def content_of(self, value: Any, assign: SetField = ...) -> bytes | None: ...

    def prepared(self, row: bytes) -> bytes: ...


class RowStore(Protocol):
    """The stored rows of one attribute (`tables.store.Store`)."""

    replica: Any

    @property
    def table(self) -> StoredTable: ...

    @property
    def label(self) -> str: ...

    @property
    def codec(self) -> Codec: ...

    @property
    def records_in(self) -> Callable[[Any], list[Any]] | None: ...

    def name_of(self, key: Any, show: Callable[[Any], str] = ...) -> str: ...

    def encode(self, key: Any, value: Any, checks: Checks) -> bytes: ...

    def checked(self, key: Any) -> Any: ...


class Observer(Protocol):
    """Keeps derived data up to date with a transaction's uncommitted values (`indexes.own_changes`)."""

    @property
    def touched(self) -> list[Any]:
        """The list to which the draft appends each key whose value it decodes, or whose value or row it replaces."""
        ...


class Lent:
    """The mutable values that a query has read while a command calls it, kept to detect changes by the query."""

    def __init__(self) -> None:
        self._contents: Final[dict[tuple[RowStore, Any], tuple[Any, bytes | None]]] = {}

    def add(self, store: RowStore, key: Any, value: Any) -> None:
        if store.codec.may_change and (store, key) not in self._contents:
            self._contents[store, key] = value, store.codec.content_of(value)

    def require_unchanged(self, name: str) -> None:
        for (store, key), (value, content) in self._contents.items():
            if store.codec.content_of(value) != content:
                raise ConfigurationError(
                    f"a query cannot change the state, as {name} does with {store.name_of(key)} when a command calls it: "
                    "change a copy, or use @command"
                )


class Draft:
    """The rows of one attribute, with the changes of one transaction. Its methods take keys as the table has them.

    A read decodes the row once, and keeps the value. So the same key gives the same object, which a command may change in place.

    Added and removed keys are only noted. If the transaction then needs the order of the keys, the draft takes a copy of the
    rows, and changes that. So ranges and counts need no merging, and the usual command copies nothing.

    rows: the encoded rows. They do not change before the commit, unless they are the draft's own copy.
    keeps_all: whether all decoded values are kept. Earlier feature levels keep only mutable ones, and none of a scan.
    values: each value that was read or assigned.
    written: the values to be stored. Values that can be changed in place always are.
    assigned: the keys that got a value while they existed, and whether that is still the object that was read.
    missed: the keys that the transaction tried to delete while they did not exist.
    removed: each key that was deleted, even if it was added again.
    is_cleared: whether `clear` has deleted all rows.
    count: the number of rows.
    observer: keeps the indexes up to date with these changes. It is dropped when all values or rows are replaced.
    """

    __slots__ = (
        "_added",
        "_exists",
        "_former",
        "_has_copy",
        "_keeps",
        "_keeps_scans",
        "_scanned_bytes",
        "assigned",
        "count",
        "is_cleared",
        "lent",
        "missed",
        "observer",
        "removed",
        "rows",
        "scanned",
        "store",
        "values",
        "written",
    )

    def __init__(self, store: RowStore, rows: Rows, keeps_all: bool, lent: Lent | None) -> None:
        self.store = store
        self.rows = rows
        self.count = rows.count
        self.lent = lent
        self._keeps_scans = keeps_all
        self._keeps = keeps_all or store.codec.may_change
        self.values: dict[Any, Any] = {}
        self.written: dict[Any, Any] = self.values if store.codec.may_change else {}
        self._exists: dict[Any, bool] = {}
        """The keys that the transaction has added (True) or removed (False), and that `rows` does not reflect yet."""
        self._former: dict[Any, bytes | None] = {}
        """The stored row of each key that was read, or None if it was added, so that the commit need not look it up."""
        self.scanned: Scanned | None = None
        self.assigned: dict[Any, bool] = {}
        self.missed: dict[Any, None] | None = None
        self.removed: list[Any] = []
        self.is_cleared = False
        self._has_copy = False
        self._added = 0
        self._scanned_bytes = 0
        self.observer: Observer | None = None

    # -- reading

    def checked(self, key: Any) -> Any:
        """Return a key that is read or removed as the table stores it. Raises TypeError if it has a wrong type."""
        return self.store.checked(key)

    def contains(self, key: Any) -> bool:
        """Check the type of a key, and return whether it has a row."""
        return self.has(self.checked(key))

    def has(self, key: Any) -> bool:
        if key in self.values:
            return True
        return key not in self._exists and self.rows.get(key) is not None

    def get(self, key: Any) -> Any:
        """Return the decoded value of a row. Raises KeyError if the transaction sees no row with this key."""
        value = self.values.get(key, _MISSING)
        if value is _MISSING:
            # `_exists` has the added and the removed keys. An added key would be in `values`, so this one can only be a
            # removed one.
            row = None if key in self._exists else self.rows.get(key)
            if row is None:
                raise KeyError(key)
            value = self.store.codec.decode(row)
            if self._keeps:
                self.values[key] = value
                self._former[key] = row
                if self.observer is not None:
                    self.observer.touched.append(key)
        if self.lent is not None:
            self.lent.add(self.store, key, value)
        return value

    def noted_keys(self) -> Collection[Any]:
        """Return the keys that were added or removed, and that `rows` does not know of yet."""
        return self._exists.keys()

    def in_order(self) -> Rows:
        """Return rows that have exactly the keys that the transaction sees, for ordered access.

        Their bytes may be outdated.
        """
        if self._exists:
            if self.observer is not None:
                self.observer.touched.extend(self._exists)
            self._take_copy()
            self._write_to(
                self.rows, [(key, _NOT_ENCODED_YET) for key, exists in self._exists.items() if exists]
            )
        return self.rows

    def all_keys(self, *, reverse: bool) -> Iterator[Any]:
        """Return the keys for a loop over the whole table."""
        return self.keys(None, None, reverse=reverse)

    def scan_all(self, *, reverse: bool) -> Iterator[tuple[Any, Any]]:
        return self.scan(None, None, reverse=reverse)

    def keys(self, start: Any, stop: Any, *, reverse: bool) -> Iterator[Any]:
        """Yield the keys in a range. Those that are removed meanwhile are left out.

        Raises RuntimeError if one is added meanwhile, as a dictionary does, because the loop might never end.
        """
        added = self._added
        removed = len(self.removed)
        for keys, _ in self.in_order().spans(start, stop, reverse=reverse):
            if not self.count:
                return
            for key in keys:
                if (len(self.removed) == removed and not self.is_cleared) or self.has(key):
                    yield key
                    if self._added != added:
                        raise self.added_in_loop()

    def added_in_loop(self) -> RuntimeError:
        return RuntimeError(
            f"a key was added to {self.store.label} during an iteration: iterate over a list of the keys"
        )

    def scan(self, start: Any, stop: Any, *, reverse: bool) -> Iterator[tuple[Any, Any]]:
        """Iterate over the keys and values in a range, for a transaction that only reads."""
        return chain.from_iterable(starmap(self._span, self.rows.spans(start, stop, reverse=reverse)))

    def scan_keys(self, keys: list[Any]) -> Iterator[tuple[Any, Any]]:
        """Iterate over these keys with their values, for a transaction that only reads.

        There must be at least one key, and all must exist.
        """
        return self._span(keys, self.rows.existing(keys))

    def _span(self, keys: list[Any], rows: list[bytes]) -> Iterator[tuple[Any, Any]]:
        """Decode these rows, and pair them with their keys.

        A scan stops keeping the values at `SCAN_KEPT_MAX` or `SCAN_KEPT_BYTES_MAX`, because all of them would need
        several times the memory of the table.
        """
        values = self.values
        decoded: Iterator[Any] = map(self.store.codec.decode, rows)
        if self._keeps_scans and len(values) < SCAN_KEPT_MAX and self._scanned_bytes < SCAN_KEPT_BYTES_MAX:
            if keys[0] not in values or keys[-1] not in values:
                self._scanned_bytes += sum(map(len, rows))
            decoded = map(values.setdefault, keys, decoded, strict=False)
        else:
            if (codec := self.store.codec).may_change:
                self.scanned = self.scanned or Scanned(codec.changing, codec.is_flat)
                decoded = self.scanned.noting(decoded)
            decoded = map(values.get, keys, decoded, strict=False)
        # Without `strict`, a StopIteration from the code of a record would silently shorten the scan.
        return zip(keys, decoded, strict=True)

    # -- changing

    def put(self, key: Any, value: Any) -> None:
        """Assign a row that exists."""
        self.assigned[key] = self.values.get(key) is value and self.assigned.get(key, True)
        self.values[key] = self.written[key] = value
        if self.observer is not None:
            self.observer.touched.append(key)

    def add(self, key: Any, value: Any) -> None:
        """Assign a row that does not exist."""
        self.values[key] = self.written[key] = value
        self._exists[key] = True
        self._former[key] = None
        self._added += 1
        self.count += 1
        if self.observer is not None:
            self.observer.touched.append(key)

    def remove(self, key: Any) -> None:
        """Delete a row that exists."""
        self.values.pop(key, None)
        self.written.pop(key, None)
        self._exists[key] = False
        self.removed.append(key)
        self.count -= 1
        if self.observer is not None:
            self.observer.touched.append(key)

    def miss(self, key: Any) -> None:
        """Note the attempt to delete a row that does not exist."""
        if self.missed is None:
            self.missed = {}
        self.missed[key] = None

    def clear(self) -> None:
        """Delete all rows, without reading them."""
        for each in self.values, self.written, self._exists:
            each.clear()
        self.rows = self.rows.emptied()
        self._has_copy = True
        self.count = 0
        self.is_cleared = True
        self.observer = None

    def _take_copy(self) -> None:
        if not self._has_copy:
            self.rows = self.rows.copy()
            self._has_copy = True

    # -- the end

    def encoded(self, checks: Checks) -> Encoded:
        """Encode the values that the transaction may have changed, each with its key.

        Raises InvalidRequest if a value cannot be stored, for example because it has a wrong type.
        """
        return [(key, self.store.encode(key, value, checks)) for key, value in self.written.items()]

    def changed(self, encoded: Encoded, before: Rows) -> Encoded:
        """Return the rows whose bytes differ from the stored ones, without those that were only read or are equal.

        A key that was removed and added again counts as new, so it must be written.
        """
        if self.is_cleared:
            return encoded
        # `_former` caches the stored rows that were read, but is cleared when the transaction copies the table.
        # In that case, look each row up in `before`, except for removed keys, which count as new.
        known = self._former if self.rows is before else dict.fromkeys(self.removed)
        find = before.get
        return [(key, row) for key, row in encoded if row != (known[key] if key in known else find(key))]

    def require_read_as_stored(self, changed: Encoded, before: Rows) -> None:
        """Check that none of the changed rows is altered merely by decoding it, or raise InvalidRequest.

        A `__post_init__` can depend on any setting. Without this check, a command that only reads such a row would
        overwrite its stored value.
        """
        if self.is_cleared:
            return
        for key, _ in changed:
            row = before.get(key)
            if row and self.store.codec.changes(row) and key not in self.removed:
                raise InvalidRequest(
                    f"__post_init__ changes {self.store.name_of(key)} when it is read, so the command would lose the stored "
                    "value: run the former code with its former settings until a command has corrected that value"
                )

    def write(self, encoded: Encoded) -> None:
        """Move the changes so far into the transaction's private copy of the rows, and free the decoded values.

        The stored rows stay as they are.
        """
        if encoded or self._exists:
            self._take_copy()
            self._write_to(self.rows, encoded)
        self.values.clear()
        self._former.clear()
        self.written.clear()
        self.assigned.clear()
        self.observer = None

    def commit(self, encoded: Encoded) -> None:
        """Store the changes. The stored rows must still be those that the draft began with."""
        self.store.table.rows = self.applied_to(self.store.table.rows, encoded)

    def applied_to(self, rows: Rows, encoded: Encoded) -> Rows:
        """Apply the changes to `rows`, or to the transaction's own copy if it has one, and return the changed rows.

        `rows` must be the rows with which the transaction began.
        """
        target = self.rows if self._has_copy else rows
        self._write_to(target, encoded)
        return target

    def _write_to(self, rows: Rows, encoded: Encoded) -> None:
        self._former.clear()
        if self._exists:
            for key, exists in self._exists.items():
                if not exists and rows.get(key) is not None:
                    rows.remove(key)
            self._exists.clear()
        for key, row in encoded:
            rows.put(key, row)

    def resume(self) -> None:
        """Make this draft usable again after a commit. It keeps its decoded values, and reads the newly stored rows."""
        self.rows = self.store.table.rows
        self.count = self.rows.count
        self._has_copy = False
        self.observer = None

    def drop(self) -> None:
        """Clean up after a transaction that ends without a commit.

        Only the subclass for a plain class that is being converted has something to undo.
        """
