"""`Change`: one thing that a command does to the state. Their encoding is a format of the log (docs/design/execution.md).

Names are the stored ones, so a rename changes no entry. A later release may add kinds and fields only under new rules,
unless a release that ignores them gets the same state.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Annotated, Any, Final, TypeAlias
from uuid import UUID

import msgspec

from ...schema.schema import Schema

Name: TypeAlias = tuple[str, str]
"""The name of an object, and the stored name of its attribute."""

TTL_NS_MAX: Final = 2**62

KEY_DEPTH_MAX: Final = 32
"""How deeply the tuples of a woken key may be nested. A deeper one wakes all queries."""


class _Change(msgspec.Struct, array_like=True, gc=False):
    pass


class RowsWritten(_Change, tag=0):
    """keys: an encoded list. rows: an encoded list with a row for each key, or None if it is deleted."""

    owner: str
    attribute: str
    keys: msgspec.Raw
    rows: msgspec.Raw


class TableCleared(_Change, tag=1):
    owner: str
    attribute: str


class JobAdded(_Change, tag=2):
    queue: str
    id: int
    value: bytes
    is_delayed: bool


class TimeRead(_Change, tag=3):
    """No later command may get an earlier time. age_ns: that of the log then."""

    now_ns: int
    age_ns: int


class TimerSet(_Change, tag=4):
    """lag_ns: how far in the past the command wanted it."""

    id: int
    due_ns: int
    call: bytes
    lag_ns: int


class TimerCancelled(_Change, tag=5):
    id: int


class TimerFired(_Change, tag=6):
    """is_executed: False for a call of totora's own objects, which each node executes now."""

    id: int
    is_executed: bool


class TimerRepeats(_Change, tag=10):
    """If this timer is pending with an earlier time, it keeps that."""

    id: int
    due_ns: int
    call: bytes
    period_ns: int


class TimerFailed(_Change, tag=11):
    id: int
    call: bytes
    error: str


class TimerTyped(_Change, tag=12):
    """The encoded schema with which this timer, and the later ones of its command, were written.

    is_partial: it holds only for this timer, because it leaves out fields that a caller has lacked.
    """

    id: int
    command: str
    schema: bytes
    is_partial: bool = False


class EventEmitted(_Change, tag=7):
    """is_packed: it is text or bytes in MessagePack, as a database with a catalog keeps all events."""

    owner: str
    stream: str
    position: int
    event: bytes
    is_packed: bool = False


class QueriesWoken(_Change, tag=8):
    """Without any key, it wakes all queries of the object.

    other_key: a UUID as bytes, or a tuple as a list. Release 0.5.0 ignores it, and wakes all queries.
    """

    owner: str
    key: str | int | None
    other_key: Any = None

    @classmethod
    def of(cls, owner: str, key: Hashable) -> QueriesWoken:
        """A key that no table can have may not be equal to its decoded copy, so it wakes all queries."""
        try:
            packed = _packed(key, KEY_DEPTH_MAX)
        except ValueError:
            return cls(owner, None)
        copy = _unpacked(packed)
        if copy != key or hash(copy) != hash(key):  # A subclass may have its own hash or equality.
            return cls(owner, None)
        return cls(owner, packed) if isinstance(packed, str | int) else cls(owner, None, packed)

    @property
    def woken(self) -> Hashable:
        return self.key if self.other_key is None else _unpacked(self.other_key)


def _packed(key: Any, depth: int) -> object:
    if isinstance(key, str):
        return key.encode().decode()  # A lone surrogate raises ValueError.
    if isinstance(key, int) and -(2**63) <= key < 2**64:
        return int(key)
    if isinstance(key, UUID):
        return key.bytes
    if isinstance(key, tuple) and depth:
        return [_packed(item, depth - 1) for item in key]
    raise ValueError("this is no key of a table")


def _unpacked(packed: Any) -> Hashable:
    if isinstance(packed, list):
        return tuple(map(_unpacked, packed))
    return UUID(bytes=packed) if isinstance(packed, bytes) else packed


class KeyUsed(_Change, tag=9):
    """The call has an idempotency key. is_new: keep its outcome; False: it was not executed, and gets the kept one.

    result_id: identifies the leader's type of the result. Empty: the leader runs release 0.5.0.
    result_type: its encoded schema, when the leader first uses it, and if the caller has another one.
    """

    key: str
    fingerprint: bytes
    command: str
    is_new: bool
    result_id: bytes = b""
    result_type: bytes = b""


class RecordChange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A record that an import writes.

    source: its position in the names of the entry.
    expected: the value that the record must still have; None: it must not exist.
    """

    source: Annotated[int, msgspec.Meta(ge=0)]
    key: bytes
    value: bytes
    ttl_ns: Annotated[int, msgspec.Meta(ge=0, le=TTL_NS_MAX)]
    expected: bytes | None


class RecordsImported(_Change, tag=20):
    """The first change of an import that has rows and records of ready-made objects. Each node checks the latter.

    The other changes of the call are its rows. They are made only if no record has changed.

    changes: those records, each with its position in the entry. conflicts: the positions of the rows that have changed.
    """

    version: int
    names: list[tuple[str, str]]
    changes: list[tuple[int, RecordChange]]
    is_forced: bool
    conflicts: list[int]


class ReturnedRecord(RecordChange, frozen=True):
    """A record that an undo returns to its state before an entry. is_deleted: it did not exist then, so `value` is empty."""

    before_entry: int
    is_deleted: bool


class RecordsReturned(_Change, tag=21):
    """Like `RecordsImported`, for an undo."""

    version: int
    names: list[tuple[str, str]]
    changes: list[tuple[int, ReturnedRecord]]
    conflicts: list[int]


class UnchangedKeys(msgspec.Struct, array_like=True, gc=False):
    """What a command has done to an attribute without changing it. Each key is encoded.

    assigned: they got the values that they had. deleted: they did not exist.
    fetched: one encoded list of the other mutable rows that it has used. It may have set their fields to equal values.
        None: they were too many, so that holds for the whole table.
    """

    owner: str
    attribute: str
    assigned: list[bytes]
    deleted: list[bytes]
    fetched: bytes | None


class Agreed(msgspec.Struct, frozen=True, array_like=True):
    """An agreed type (`Database.agreed`).

    schema: that of the attribute, which is a dictionary for a table. A field has the default with which it was first recorded,
        which is its value in the records that lack it.
    version: that of the program in force when a leader recorded it.
    has_rows: False for events and jobs.
    is_table: effects have a row for each item. False: they have one row with the whole value.
    earlier: former agreed types with fields that this one lacks, and that rows may still have.
    common: the type that all members had last, if it has added fields. It gives those their first defaults in the same way.

    The other fields count only while the database has a catalog:
    is_split: it is stored with a row for each item. A dictionary is not until all members have a table, so it keeps its order.
    required: the type when the version came into force, which no release may lack a part of. None: the name was added since.
    history: how many events stay.
    code: the fingerprint of decoding code that is known to keep all stored values; 0: none is.
    readers: other types that leaders of this version have had. Members may still have them, so no addition may exclude them.
    """

    schema: Schema
    version: int
    has_rows: bool
    is_table: bool
    earlier: tuple[Schema, ...] = ()
    common: Schema | None = None
    is_split: bool = False
    required: Schema | None = None
    history: int = 0
    code: int = 0
    readers: tuple[Schema, ...] = ()


class TypeAgreed(_Change, tag=30):
    """From now on, the leader writes values of this type."""

    owner: str
    attribute: str
    agreed: Agreed


class CopyBegun(_Change, tag=31):
    """No rows count as equal any more. The replicas compare their values, and the leader then appends all as row ranges."""


class CatalogAgreed(_Change, tag=32):
    """catalog: the encoded one of the release that all members have. Empty: every node executes the next commands."""

    catalog: bytes


class ValueStored(_Change, tag=33):
    """Replaces all of an attribute, for example with its initial value. parts: the values of its parts in a snapshot."""

    owner: str
    attribute: str
    parts: list[bytes]


class FieldsRemoved(_Change, tag=34):
    """All values lose the fields that their agreed type declares as removed."""

    owner: str
    attribute: str


class NameRemoved(_Change, tag=35):
    owner: str
    attribute: str


class NumbersSkipped(_Change, tag=36):
    """The leader has called `skip_numbers` of this object, or only for "object.attribute" if it lacks other ones."""

    owner: str
    next_number: int


NameChange: TypeAlias = TypeAgreed | ValueStored | FieldsRemoved | NameRemoved
CatalogChange: TypeAlias = NameChange | CopyBegun | CatalogAgreed | NumbersSkipped
Change: TypeAlias = (
    RowsWritten
    | TableCleared
    | JobAdded
    | TimeRead
    | TimerSet
    | TimerCancelled
    | TimerFired
    | TimerRepeats
    | TimerFailed
    | TimerTyped
    | EventEmitted
    | QueriesWoken
    | KeyUsed
    | CatalogChange
    | RecordsImported
    | RecordsReturned
)
