"""`Store`: the typed view of one `StoredTable`, through which each transaction reads and changes its rows."""

import reprlib
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from ....errors import ConfigurationError, InvalidRequest
from ...store.changes import Name
from ...store.containers.rows import Rows
from ...store.database import StoredTable
from ...transactions.draft import Draft
from ...transactions.indexes.unique import require_unique
from ...transactions.running import HERE, RUNNING, running_here
from ...transactions.transaction import Transaction, current, refuse_helper, within_call, writing
from ...values.attributes import state_of
from ...values.key_type import KeyType
from ...values.row_codec import RowCodec
from ...values.written.check import IS_CONVERTING, Checks, Unstorable
from ..metadata import Metadata
from ..names import object_here
from .outside import Attached, OutsideDraft

LARGE_ATTRIBUTE_BYTES: Final = 64 << 10
"""The size above which an attribute that is not a table gets a warning, because each write encodes all of it."""

STORES: Final = "__totora_stores__"
"""The attribute in which a transactional object keeps its stores."""


class Summed(NamedTuple):
    """A copy of a table's rows with the checksums of their decoded values, as the base for the next snapshot."""

    rows: Rows
    checksums: Mapping[str, int]
    codec: RowCodec | None = None


class Store:
    """The rows of one attribute of one object, with the codec that encodes and decodes them.

    Each row decodes to the value that a command has written, because only a commit changes rows.

    keys: the type of the keys, or None if the attribute is not a table.
    plain: the class of keys that need no check for a read.
    records_in: finds the records in a value (`sharing.record_finder`).
    first_rows: the rows with which the object was first used, or None if it is not in use yet.
    before_use: is called before code of the user can read a row. It is set only if an offline tool has loaded just a
        part of the table.
    unindexed: the indexed fields that decoding fills in some rows, until a migration has stored them.
    new_draft: the class of its drafts, which differs while a plain class is being converted.
    """

    __slots__ = (
        "_attached",
        "_metadata",
        "_summed",
        "before_use",
        "codec",
        "first_rows",
        "keys",
        "label",
        "name",
        "new_draft",
        "plain",
        "records_in",
        "replica",
        "table",
        "unindexed",
    )

    def __init__(
        self,
        replica: Any,
        name: str,
        label: str,
        codec: RowCodec,
        keys: KeyType | None,
        records_in: Callable[[Any], list[Any]] | None,
        rows: Rows,
    ) -> None:
        self.replica = replica
        self.name = name
        self.label = label
        self._metadata: Final[Metadata] = replica.__totora__
        self.codec = codec
        self.keys = keys
        self.records_in = records_in
        self.plain: Final = int if keys is None else keys.plain
        self.table: Final = StoredTable(rows, None if keys is None else keys.hint)
        self.first_rows: Rows | None = None
        self._summed = Summed(Rows(), {})
        self._attached: Attached | None = None
        self.unindexed: Collection[str] = ()
        self.new_draft: type[Draft] = Draft
        self.before_use: Callable[[], None] | None = None

    @property
    def rows(self) -> Rows:
        return self.table.rows

    def name_of(self, key: Any, show: Callable[[Any], str] = reprlib.repr) -> str:
        """Name a row for messages, as in `Ledger.accounts['ann']`.

        The default of `show` must not change, because the errors of commands that every node executes contain the name.
        """
        return self.label if self.keys is None else f"{self.label}[{show(key)}]"

    def encode(self, key: Any, value: Any, checks: Checks) -> bytes:
        """Encode a value as a row. Raises InvalidRequest if it cannot be stored."""
        try:
            row = self.codec.encode(value, checks)
        except Unstorable as refused:
            # A row written at an earlier feature level may hold a value that this check refuses. A command that leaves
            # it unchanged must not fail.
            stored = self.rows.get(key) if checks is Checks.AS_WRITTEN else None
            if stored and self.codec.is_same(value, stored):
                return stored
            path, why = refused.difference
            raise InvalidRequest(f"{self.name_of(key)}{path} cannot be stored: {why}") from refused.__cause__
        if self.keys is None and len(row) > LARGE_ATTRIBUTE_BYTES:
            running = running_here()
            if running is not None:
                running.large_attribute(self.label)
        return row

    def checked(self, key: Any) -> Any:
        """Return a key as the table stores it. Unlike a dictionary, this raises TypeError for a key of another type."""
        return key if self.keys is None else _accepted(self.keys.checked, key)

    def reset(self, rows: Rows) -> None:
        """Begin again with these rows, and free the former ones."""
        self.table.rows = rows
        self.new_draft = Draft
        self.forget_checksums()
        self._attached = None

    @property
    def has_checksums(self) -> bool:
        """Whether the checksums of an earlier copy of the rows are known.

        Checksums made with another codec do not count, because that codec decodes the rows to other values.
        """
        return self._summed.codec is self.codec

    @property
    def summed(self) -> Summed:
        """An earlier copy of the rows with its checksums, so that the next snapshot decodes only changed rows."""
        return self._summed if self.has_checksums else Summed(Rows(), {})

    def remember_checksums(self, rows: Rows, checksums: Mapping[str, int], codec: RowCodec) -> None:
        """Keep the checksums of these rows as the base for the next snapshot. Nothing may change `rows` afterwards."""
        self._summed = Summed(rows, dict(checksums), codec)

    def forget_checksums(self) -> None:
        """Forget the checksums and their copy of the rows, which keeps replaced rows in memory."""
        self._summed = Summed(Rows(), {})

    def settled(self) -> Rows:
        """Return the rows, after storing the values that were changed in place before the object came into use.

        Raises InvalidRequest if such a value cannot be stored.
        """
        if self._attached is not None:
            self._attached.store_changes()
        return self.rows

    def _changed_in_place(self, name: str) -> None:
        self._metadata.saved.set_up_in_place = name

    def end_set_up(self) -> None:
        """Mark the attribute as in use: store the changes of its set-up, and remember the result as `first_rows`."""
        self.settled()
        self._attached = None
        if self.first_rows is None:
            self.first_rows = self.rows.copy()

    # -- the current transaction

    def draft(self) -> Draft:
        """Return the rows of this attribute as the current call sees them, with its uncommitted changes.

        Raises ConfigurationError where a change of a value would be lost.
        """
        call = HERE.call
        transaction: Transaction | None = call.transaction
        # For speed, `current` is called only if the thread has no transaction or its call was abandoned.
        if transaction is None or call.is_expired:
            transaction = current()
            if transaction is None:
                return self._outside()
        return transaction.drafts.get(self) or self._first_draft(transaction)

    def within_call(self, items: Iterator[Any]) -> Iterator[Any]:
        return within_call(items)

    def settled_draft(self) -> Draft:
        """Return the current `draft`. Outside of a call, first store the values that were changed in place."""
        if self._attached is not None and current() is None:
            self.settled()
        return self.draft()

    def _first_draft(self, transaction: Transaction) -> Draft:
        """Create the `Draft` that holds a transaction's reads and writes, at its first use of this attribute."""
        is_foreign = transaction.group is not self._metadata.group
        if is_foreign or transaction.group is None:
            # The user's code may have reached this object through a global variable.
            # If the node or unit test has its own instance of the object, use the rows of that instance (`names`).
            here = object_here(self.replica)
            if here is not self.replica:
                return stores_of(here)[self.name].draft()
            if is_foreign:
                raise ConfigurationError(
                    f"{self.label} belongs to an object that this node does not have: add that object to objects="
                )
        if self.before_use is not None:
            self.before_use()
        if self.first_rows is None:
            self.settled()
            # The first call on a node fixes the object's initial rows.
            # A call from a constructor or a unit test does not, because it may still be preparing those rows.
            if running_here() is not None:
                self.end_set_up()
        rows = self.table.rows
        version = HERE.call.rows
        if version is not None:
            rows = version.get(self.table, rows)  # The tables of a copied object are not in `version`.
        # The class of the rows tells whether the table still acts as a plain class's dictionary. The store cannot tell,
        # because a migration at the leader converts its own copy of the rows before the stored ones.
        is_converted = type(rows) is Rows
        new_draft = transaction.new_draft if is_converted else self.new_draft
        draft = new_draft(self, rows, transaction.keeps_all_values, transaction.lent)
        transaction.drafts[self] = draft
        return draft

    def _outside(self) -> Draft:
        """Return a view of the rows for one access outside of a transaction.

        Such an access comes from a query of a plain class, from the object's set-up, or from a read of the local
        replica.
        """
        if IS_CONVERTING.get():
            # The table is being encoded inside another value. The transaction has ended by then, so the table would
            # lack its changes.
            raise TypeError("a table cannot be inside a value: store its copy()")
        refuse_helper(self._metadata, self.label)
        if self.before_use is not None:
            self.before_use()
        attached = None
        running = running_here() if RUNNING else None
        if running is not None:
            if running.moment is not None:
                raise ConfigurationError(
                    f"{self.label} belongs to a transactional object, and is used by a command of a plain one: "
                    "call a method of that object with .direct(...)"
                )
            here = object_here(self.replica)
            if here is not self.replica:
                return stores_of(here)[self.name].draft()
        elif self.first_rows is None and self.codec.may_change and not self._metadata.binding.is_in_use:
            # During the set-up, a record may be changed in place, and no commit would store it.
            self._attached = self._attached or Attached(self, self._changed_in_place)
            attached = self._attached
        if self.new_draft is Draft:
            return OutsideDraft(self, self.rows, attached)
        return self.new_draft(self, self.rows, False, None)

    @property
    def is_only_read(self) -> bool:
        """Whether the current call is a query that no command has called, so that no row changes meanwhile."""
        transaction = current()
        return transaction is not None and not transaction.writes and not transaction.lent

    def get(self, key: Any) -> Any:
        """Return the value of a row. Raises KeyError if it is missing, and TypeError for a key of another type."""
        draft = self.draft()
        return draft.get(key if type(key) is self.plain else draft.checked(key))

    def _for_change(self) -> Draft:
        transaction = current()
        if transaction is not None and transaction.writes:
            return transaction.drafts.get(self) or self._first_draft(transaction)
        # `writing` raises ConfigurationError if the current call is a query.
        writing(f"an assignment to {self.label}")
        draft = self._outside()
        if running_here() is not None or self._metadata.binding.is_in_use:
            raise ConfigurationError(f"only a command can change {self.label}: call a method with @command")
        return draft

    def _changed(self, draft: Draft) -> None:
        """Store a change at once if it was made outside of a call, where no transaction would commit it."""
        if current() is None:
            try:
                encoded = draft.encoded(Checks.EITHER)
                require_unique(draft.store.table.rows, draft, encoded)
                draft.commit(encoded)
            finally:
                draft.drop()

    def put(self, key: Any, value: Any) -> None:
        """Assign a row. Raises TypeError for a key of another type."""
        draft = self._for_change()
        key = key if type(key) is self.plain else self.checked(key)
        if self.keys is None or draft.has(key):
            draft.put(key, value)
        else:
            draft.add(key if self.keys.is_checked_enough else _accepted(self.keys.new, key), value)
        self._changed(draft)
        if self._attached is not None:
            self._attached.assigned(key, value)

    def remove(self, key: Any) -> None:
        """Delete a row. Raises KeyError if it is missing, and TypeError for a key of another type."""
        draft = self._for_change()
        key = draft.checked(key)
        if not draft.has(key):
            self.miss(key)
            raise KeyError(key)
        draft.remove(key)
        self._changed(draft)

    def miss(self, key: Any) -> None:
        """Record that the command has tried to delete a row that does not exist.

        An undo must know that before it brings the row back.
        """
        transaction = current()
        if transaction is not None and transaction.is_recorded and transaction.writes:
            # While its class is being converted from a plain one, a table allows keys of any type, like a `dict`.
            with suppress(TypeError):
                self.draft().miss(self.checked(key))

    def clear(self) -> None:
        """Delete all rows, without reading them."""
        draft = self._for_change()
        draft.clear()
        self._changed(draft)


def _accepted(check: Callable[[Any], Any], key: Any) -> Any:
    try:
        return check(key)
    except TypeError as error:
        if (transaction := current()) is not None:
            transaction.refused(error)
        raise


_NO_STORES: Final[Mapping[str, Store]] = {}


def stores_of(replica: object) -> Mapping[str, Store]:
    """Return the stores of an object by the names of their attributes.

    There are none if the object is not transactional, or not initialized yet.
    """
    return getattr(replica, STORES, _NO_STORES)


def tables_of(objects: Mapping[str, object]) -> dict[Name, Store]:
    """Return the stores of all objects, by the name of the object and the stored name of the attribute."""
    return {
        (name, state_of(type(replica)).attributes[attribute].stored): store
        for name, replica in objects.items()
        for attribute, store in stores_of(replica).items()
    }
