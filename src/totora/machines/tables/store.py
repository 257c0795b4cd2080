"""`Store`: the rows of one attribute of one transactional object, and how a transaction reads and changes them."""

from __future__ import annotations

import reprlib
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple

from ...errors import ConfigurationError, InvalidRequest
from ..containers.rows import Rows
from ..own import Metadata
from ..running import RUNNING, running_here
from ..transaction import CURRENT, Transaction, current, note_refusal, writing
from .codec import RowCodec, Unstorable
from .keys import KeyType

ONLY_KEY: Final = 0
"""The key of the one row of an attribute that is no table."""

LARGE_ATTRIBUTE_BYTES: Final = 64 << 10
"""An attribute that is no table gets a warning from this size on, because each command that uses it encodes all of it."""

_NOT_STORED_YET: Final = b""
"""The row of a new key until its transaction stores it. Meanwhile the transaction has its value."""

_MISSING: Final = object()

STORES: Final = "__totora_stores__"
"""The attribute in which a transactional object keeps its stores."""


class Summed(NamedTuple):
    """A copy of the rows, and their checksums (`snapshots.tables`)."""

    rows: Rows
    checksums: Mapping[str, int]


class Store:
    """The rows of one attribute.

    Outside of a transaction, every row decodes to the value that a command has written. Within one, keys are added and removed at
    once, so that ranges and counts need no merging, but values are only in `Transaction.loaded` until it ends.

    keys: their type; None: the attribute is no table.
    summed: the base from which the next snapshot updates the checksums.
    """

    __slots__ = (
        "_added",
        "_label",
        "_own",
        "_plain",
        "_removed",
        "codec",
        "keys",
        "mutable",
        "rows",
        "summed",
    )

    def __init__(self, own: Metadata, label: str, codec: RowCodec, keys: KeyType | None) -> None:
        self._own, self._label, self.codec, self.keys = own, label, codec, keys
        self._plain = int if keys is None else keys.plain
        self.mutable: Final = codec.mutable
        self.rows = Rows()
        self.summed = Summed(Rows(), {})
        self._added = self._removed = 0
        """The numbers of changes of keys, by which an iteration notices them."""

    def name_of(self, key: Any) -> str:
        return self._label if self.keys is None else f"{self._label}[{reprlib.repr(key)}]"

    def encode(self, key: Any, value: Any) -> bytes:
        """The row for a value. Raises InvalidRequest."""
        try:
            row = self.codec.encode(value)
        except Unstorable as refused:
            path, why = refused.difference
            raise InvalidRequest(f"{self.name_of(key)}{path} cannot be stored: {why}") from refused.__cause__
        if self.keys is None and len(row) > LARGE_ATTRIBUTE_BYTES and (running := running_here()) is not None:
            running.large_attribute(self._label)
        return row

    def mutable_objects(self, value: Any) -> Iterator[object]:
        return self.codec.mutable_objects(value)

    def content_of(self, value: Any) -> bytes | None:
        return self.codec.content_of(value)

    def reset(self, rows: Rows) -> None:
        """Begin again with these rows, and free the former ones."""
        self.replace_rows(rows)
        self.summed = Summed(Rows(), {})

    def replace_rows(self, rows: Rows) -> None:
        self.rows = rows
        self._removed += 1

    def act_as_dict(self, is_wanted: bool) -> None:
        """Begin or end to behave like the dictionary that members with the plain class have: see `Rows.order`."""
        if not is_wanted:
            self.rows.order = None
        elif self.keys is not None:
            self.rows.record_order()

    # -- reading

    def _reading(self) -> Transaction | None:
        """The current transaction. Raises ConfigurationError where a change of a decoded copy would be lost unnoticed."""
        transaction = current()
        if transaction is None:
            if RUNNING and (running := running_here()) is not None and running.moment is not None:
                raise ConfigurationError(
                    f"{self._label} belongs to a transactional object, and is used by a command of a plain one: "
                    "call a method of that object with .direct(...)"
                )
        elif transaction.group is not self._own.group:
            raise ConfigurationError(
                f"{self._label} belongs to an object that this node does not have: add that object to objects="
            )
        return transaction

    def checked(self, key: Any) -> Any:
        """The key of a row that is read or removed. Raises TypeError, or KeyError where a dictionary does."""
        if self.rows.order is not None and key not in self.rows.order:
            raise KeyError(key)
        return key if self.keys is None else _accepted(self.keys.checked, key)

    def get(self, key: Any) -> Any:
        """The value of a row. Raises KeyError, and TypeError for a key of another type."""
        if type(key) is not self._plain:
            key = self.checked(key)
        transaction = CURRENT.get()
        if transaction is None or not transaction.is_running or transaction.group is not self._own.group:
            transaction = self._reading()
        elif (value := transaction.loaded.get((self, key), _MISSING)) is not _MISSING:
            return value
        lender = None if transaction is None else transaction.lender
        if lender is None or (value := lender.loaded.get((self, key), _MISSING)) is _MISSING:
            row = self.rows.get(key)
            if row is None:
                raise KeyError(key)
            value = self.codec.decode(row)
        if transaction is not None and self.codec.may_change:
            transaction.loaded[self, key] = value
            if lender is not None:
                lender.lend(self, key, value)
        return value

    def each_key(self, start: Any, stop: Any, *, reverse: bool) -> Iterator[Any]:
        """The keys in a range. Those that are removed meanwhile are left out.

        Raises RuntimeError if one is added meanwhile, as a dictionary does, because the loop might never end.
        """
        added, rows = self._added, self.rows
        for keys, _ in rows.spans(start, stop, reverse=reverse):
            if self.rows is not rows:  # The table was cleared.
                return
            removed = self._removed
            for key in keys:
                if self._removed == removed or self.rows.get(key) is not None:
                    yield key
                    if self._added != added:
                        raise RuntimeError(
                            f"a key was added to {self._label} during an iteration: iterate over a list of the keys"
                        )

    def each_item(self, start: Any, stop: Any, *, reverse: bool) -> Iterator[tuple[Any, Any]]:
        """The same with the values."""
        transaction = self._reading()
        if transaction is None or transaction.writes or transaction.lender is not None:
            return ((key, self.get(key)) for key in self.each_key(start, stop, reverse=reverse))
        spans = self.rows.spans(start, stop, reverse=reverse)
        return chain.from_iterable(self._scanned(*span, transaction.loaded) for span in spans)

    def _scanned(
        self, keys: list[Any], rows: list[bytes], loaded: Mapping[Any, Any]
    ) -> Iterator[tuple[Any, Any]]:
        """The items of a span for a query. They are not kept, so that a scan needs little memory."""
        items = zip(keys, map(self.codec.decode, rows), strict=True)
        return ((key, loaded.get((self, key), value)) for key, value in items) if loaded else items

    # -- changing

    def _writing(self) -> Transaction | None:
        """The current transaction; None: the object is not in use, so the change may have one of its own."""
        writing(f"an assignment to {self._label}")
        transaction = self._reading()
        if transaction is None and (running_here() is not None or is_in_use(self._own)):
            raise ConfigurationError(f"only a command can change {self._label}: call a method with @command")
        return transaction

    def put(self, key: Any, value: Any) -> None:
        """Assign a row. Raises TypeError for a key of another type."""
        if (transaction := self._writing()) is None:
            Transaction(self._own.group).run(self.put, (key, value))
            return
        key = key if self.keys is None else _accepted(self.keys.checked, key)
        if self.keys is not None and self.rows.get(key) is None:
            self.rows.put(_accepted(self.keys.new, key), _NOT_STORED_YET)
            self._added += 1
            transaction.key_undo.append(partial(self.rows.remove, key))
        transaction.loaded[self, key] = value

    def remove(self, key: Any) -> None:
        """Delete a row. Raises KeyError, and TypeError for a key of another type."""
        if (transaction := self._writing()) is None:
            Transaction(self._own.group).run(self.remove, (key,))
            return
        row = self.rows.get(key := self.checked(key))
        if row is None:
            raise KeyError(key)
        if self.rows.order is not None:
            transaction.keep_position(self.rows, key, self.rows.order[key])
        self.rows.remove(key)
        self._removed += 1
        transaction.key_undo.append(partial(self.rows.put, key, row))
        transaction.loaded.pop((self, key), None)

    def clear(self) -> None:
        """Delete all rows, without reading them."""
        if (transaction := self._writing()) is not None:
            transaction.key_undo.append(partial(self.replace_rows, self.rows))
            for place in [each for each in transaction.loaded if each[0] is self]:
                del transaction.loaded[place]
        self.replace_rows(self.rows.cleared())


def _accepted(check: Callable[[Any], Any], key: Any) -> Any:
    """The key as the table has it. Raises TypeError, although a dictionary would take it."""
    try:
        return check(key)
    except TypeError as error:
        note_refusal(error)
        raise


_NO_STORES: Final[Mapping[str, Store]] = {}


def stores_of(replica: object) -> Mapping[str, Store]:
    """The stores of an object by the names of their attributes. Empty: it is not transactional, or not initialized yet."""
    return getattr(replica, STORES, _NO_STORES)


def is_in_use(own: Metadata) -> bool:
    """Whether a running node or client has this object, so that only the log may change it."""
    return own.caller is not None and own.in_use()
