"""`Change`: one thing that a command does to the state. Their encoding is a format of the log
(docs/appendix/design/execution.md).

Names are the stored ones, so a rename changes no entry. A later release may add kinds and fields only with a new
feature level, unless a release that ignores them gets the same state.
"""

from collections.abc import Hashable
from typing import Annotated, Any, Final
from uuid import UUID

import msgspec

from ...schema.schema import Schema

Name = tuple[str, str]
"""The name of an object, and the stored name of its attribute."""

TTL_NS_MAX: Final = 2**62

KEY_DEPTH_MAX: Final = 32
"""The maximum nesting of tuples in a key that wakes waiting queries. A deeper key wakes all queries of the object."""


class _Change(msgspec.Struct, array_like=True, gc=False):
    pass


class RowsWritten(_Change, tag=0):
    """A change that stores or deletes some rows of one attribute.

    keys: an encoded list of their keys.
    rows: an encoded list with the new row for each key, or None for a deleted one.
    """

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
    """Records the time that a command has read, so that no later command gets an earlier one.

    age_ns: the age of the log at that time.
    """

    now_ns: int
    age_ns: int


class TimerSet(_Change, tag=4):
    """A change that schedules an encoded call for the time `due_ns`.

    lag_ns: how far in the past the time lay that the command asked for.
    """

    id: int
    due_ns: int
    call: bytes
    lag_ns: int


class TimerCancelled(_Change, tag=5):
    id: int


class TimerFired(_Change, tag=6):
    """A change that removes a timer because it was due.

    is_executed: whether the leader has executed its call. It is False for a call of a ready-made object, which each
        node executes when it applies this change.
    """

    id: int
    is_executed: bool


class TimerRepeats(_Change, tag=10):
    """A change that schedules the next run of a repeating timer.

    If the timer is already pending for an earlier time, it keeps that time.
    """

    id: int
    due_ns: int
    call: bytes
    period_ns: int


class TimerFailed(_Change, tag=11):
    id: int
    call: bytes
    error: str


class TimerTyped(_Change, tag=12):
    """Records the encoded schema with which a timer's call, and later timers of the same command, were written.

    is_partial: the schema holds only for this timer, because it leaves out fields that the caller's release lacked.
    """

    id: int
    command: str
    schema: bytes
    is_partial: bool = False


class EventEmitted(_Change, tag=7):
    """A change that appends an event to a stream.

    is_packed: the event is text or bytes, encoded in MessagePack. Once the log lists the program's objects, the
        database keeps all events in that encoding.
    """

    owner: str
    stream: str
    position: int
    event: bytes
    is_packed: bool = False


class QueriesWoken(_Change, tag=8):
    """A change that wakes the queries of an object that wait for a key, or all its queries if both keys are None.

    key: the key, if it is a text or an integer.
    other_key: a UUID as bytes, or a tuple as a list.
    """

    owner: str
    key: str | int | None
    other_key: Any = None

    @classmethod
    def of(cls, owner: str, key: Hashable) -> QueriesWoken:
        """Create the change that wakes the queries waiting for `key`.

        If a table could not have such a key, its decoded copy might not be equal to it. The change then wakes all
        queries.
        """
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
    """Records that a call has used an idempotency key.

    is_new: True if the nodes must keep the outcome of the call. False for a retry, which was not executed and gets the
        kept outcome.
    result_id: identifies the leader's type of the result. It is empty in the entries of release 0.5.0.
    result_type: the encoded schema of that type. It is sent only when the leader first uses the type, or the caller has
        another one.
    """

    key: str
    fingerprint: bytes
    command: str
    is_new: bool
    result_id: bytes = b""
    result_type: bytes = b""


class RecordChange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A record that an import writes.

    source: the position of its table or object in the entry's list of names.
    expected: the value that the record must still have, or None if it must not exist.
    """

    source: Annotated[int, msgspec.Meta(ge=0)]
    key: bytes
    value: bytes
    ttl_ns: Annotated[int, msgspec.Meta(ge=0, le=TTL_NS_MAX)]
    expected: bytes | None


class RecordsImported(_Change, tag=20):
    """The first change of an import that writes records of ready-made objects, and possibly rows too.

    Each node checks that the ready-made records still have their expected values. The following changes of the call
    hold the rows, and are applied only if there is no conflict.

    changes: the ready-made records, each with its position in the entry.
    conflicts: the positions of the rows that did not have their expected values at the leader.
    """

    version: int
    names: list[tuple[str, str]]
    changes: list[tuple[int, RecordChange]]
    is_forced: bool
    conflicts: list[int]


class ReturnedRecord(RecordChange, frozen=True):
    """A record that an undo returns to its state before an entry.

    is_deleted: whether it did not exist then, so that `value` is empty.
    """

    before_entry: int
    is_deleted: bool


class RecordsReturned(_Change, tag=21):
    """The first change of an undo that includes records of ready-made objects.

    The fields have the same meaning as in `RecordsImported`.
    """

    version: int
    names: list[tuple[str, str]]
    changes: list[tuple[int, ReturnedRecord]]
    conflicts: list[int]


class UnchangedKeys(msgspec.Struct, array_like=True, gc=False):
    """The encoded keys of one attribute that a command has used without a change, as a note for `totora undo`.

    assigned: the keys that were assigned the values that they already had.
    deleted: the keys that the command tried to delete, but that did not exist.
    fetched: one encoded list with the keys of the other mutable rows that the command has read, and whose fields it may
        have set to equal values. None means that there were too many, so the whole table counts.
    """

    owner: str
    attribute: str
    assigned: list[bytes]
    deleted: list[bytes]
    fetched: bytes | None


class Agreed(msgspec.Struct, frozen=True, array_like=True):
    """The type that the log records for one stored name. Every value that the leader writes there fits it.

    schema: the type of the attribute, as a dictionary for a table. Each field has its first recorded default,
        which is its value in the records that lack it.
    version: the program version that was in force when a leader recorded this type.
    has_rows: False for events and jobs.
    is_table: effects have a row for each item. False: they have one row with the whole value.
    earlier: former agreed types with fields that this one lacks, and that rows may still have.
    common: the type that all members had last, if it has added fields. It gives those their first defaults in the same way.

    The other fields count only while the database has a catalog, the log's list of the program's objects:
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
    """A change that records the type of an attribute in the log. From now on, the leader writes values of this type."""

    owner: str
    attribute: str
    agreed: Agreed


class CopyBegun(_Change, tag=31):
    """Announces that the leader will copy all its rows into the log, so that all replicas have its bytes.

    The copy precedes the first catalog, the log's list of the program's objects and types. From this change on, no rows
    are assumed to be equal on all replicas. The replicas compare their values, and the leader then appends its rows as
    `RowRange` items.
    """


class CatalogAgreed(_Change, tag=32):
    """A change that sets or ends the log's catalog, which lists the objects, commands and types of the program.

    catalog: the encoded catalog of the release that all members have. If it is empty, the log has no catalog any more,
        and every node executes the next commands.
    """

    catalog: bytes


class ValueStored(_Change, tag=33):
    """A change that replaces the whole content of an attribute, for example with its initial value.

    parts: the new content, as the values of its parts in a snapshot.
    """

    owner: str
    attribute: str
    parts: list[bytes]


class FieldsRemoved(_Change, tag=34):
    """A change that rewrites all values of an attribute without the fields that its type in the log has removed."""

    owner: str
    attribute: str


class NameRemoved(_Change, tag=35):
    owner: str
    attribute: str


class NumbersSkipped(_Change, tag=36):
    """Records that the leader has called the hook `skip_numbers` of an object after a restore from a backup.

    owner: the name of the object. If the leader's release lacks some of its attributes, there is one change for each
        "object.attribute" that the leader has handled.
    """

    owner: str
    next_number: int


NameChange = TypeAgreed | ValueStored | FieldsRemoved | NameRemoved
CatalogChange = NameChange | CopyBegun | CatalogAgreed | NumbersSkipped
Change = (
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
