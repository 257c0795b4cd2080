"""`Source`: a part of the state that consists of records, such as a table or a `Dict`. Keys and values are encoded.

Nodes use the records of a source. Clients use its types.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property, partial
from itertools import chain, islice, repeat
from typing import Any, Final, get_args

from ....errors import InvalidRequest
from ....raft.wire.entries import EntryCodec
from ....schema.decoding import decoder_of
from ....schema.depth import DEPTH_MAX, is_too_deep
from ....schema.json_values import JsonForm
from ....schema.models import encode
from ....schema.schema import Schema
from ....schema.schema_reader import schema_of
from ....schema.translation import FromStored, ToStored
from ....schema.type_info import set_any_field
from ....state.machine.steps import Steps, collect, drain
from ....version_numbers import program_of
from ...declaring.metadata import group_of, lifetime_of, object_name, value_types_of
from ...declaring.replicated import Replicated
from ...declaring.tables.attribute import RowAttribute, row_attributes
from ...declaring.tables.store import Store, stores_of
from ...ready_made.dictionary import Dictionary
from ...ready_made.plain import Counter, Members
from ...store.changes import ReturnedRecord
from ...store.containers.rows import Rows
from ...store.database import ONLY_KEY
from ...transactions.indexes.entries import entries_of, index_in
from ...transactions.indexes.ordering import END
from ...transactions.running import HERE, running_here
from ...values.attributes import state_of
from ...values.hints import in_order
from ...values.unset_fields import completed
from ...values.written.before_rules_7 import checks_of
from ...values.written.check import Checks

Record = tuple[bytes, bytes, int]
"""An exported record: its encoded key and value, and the nanoseconds until it expires, or 0 for never."""

NO_KEY: Final = b""

HOLDERS_MAX: Final = 1_000
"""The maximum number of keys that `holders` returns for one value of a unique index.

There are several only if the rows are older than the index.
"""


class Source(ABC):
    """An object or attribute, viewed as key-value records that can be exported and imported.

    name: the name of the object, and that of the attribute before any renaming. It is the same in all versions of a
        program.
    attribute: the name of the attribute in this program, or None if the source is a whole object.
    key_hint, value_hint: the types. `key_hint` is None if there is only one record, or each value is its own key.
    """

    def __init__(
        self, replica: Replicated, key_hint: Any, value_hint: Any, attribute: RowAttribute | None = None
    ):
        self.replica: Final = replica
        self.owner: Final = object_name(replica)
        self.name: Final = (self.owner, "" if attribute is None else attribute.stored)
        self.attribute: Final = None if attribute is None else attribute.name
        self.label: Final = self.owner if attribute is None else f"{self.owner}.{attribute.name}"
        self.key_hint: Final[Any] = key_hint
        self.value_hint: Final[Any] = value_hint
        self.decode_key: Final[Callable[[bytes], Any]] = (
            (lambda _: ONLY_KEY) if key_hint is None else decoder_of(key_hint)
        )
        self._translations: dict[int, ToStored] = {}

    @cached_property
    def schema(self) -> Schema:
        return schema_of(self.value_hint, allows_custom=True)

    @cached_property
    def form(self) -> JsonForm:
        return JsonForm(self.value_hint)

    @cached_property
    def key_form(self) -> JsonForm:
        return JsonForm(self.key_hint)

    @property
    def types(self) -> bytes:
        """A digest of the types of keys and values."""
        return self.schema.digest + schema_of(self.key_hint).digest

    def is_available(self, version: int) -> bool:
        """Whether all members have these records while this version of the program is in force."""
        own = lifetime_of(self.replica)
        since = max(program_of(own.since), self.replica.__totora_converted__)
        return since <= version and not 0 < own.removed <= version

    @property
    def is_unused(self) -> bool:
        """Whether this source is an attribute that still has its initial value.

        A release may add such an attribute without a new version.
        """
        return False

    def waits_for(self, version: int, latest: int) -> str | None:
        """Explain why an import must wait until the latest program version is in force, or return None."""
        if max(self.schema.removals, default=0) > version:
            return "a field was removed that the previous version still needs"
        return None

    def _strict(self, version: int) -> ToStored:
        """Return a function that converts a value to the stored form of this program version.

        The function raises VersionTooNew for a value that programs of this version could not read.
        """
        if version not in self._translations:
            self._translations[version] = ToStored(self.schema, version, is_strict=True)
        return self._translations[version]

    # -- values

    @abstractmethod
    def decode(self, value: bytes) -> Any:
        """Decode a stored value.

        This may raise any exception if the value has another type, or the user's `__post_init__` rejects it.
        """

    @abstractmethod
    def encode(self, key: bytes, value: Any, version: int) -> bytes:
        """Check and encode a new value for programs of this version.

        Raises InvalidRequest if it cannot be stored, and VersionTooNew if it needs a later version.
        """

    def expectation(self, value: bytes, version: int) -> bytes:
        """Encode the value that an import or undo expects a record to have, for its check for conflicts.

        The result has the form of this program version, so that replicas which still run that version can compare it.
        """
        return value

    def are_equal(self, one: bytes | None, other: bytes | None, version: int) -> bool:
        """Whether two encoded values count as equal when an import checks for conflicts. All replicas must agree."""
        return one == other

    def initial(self, key: bytes) -> bytes | None:
        """Return the value that a record has in a new cluster, or None.

        Only a client may call this, because its objects execute no commands, and so still have their initial state.
        """
        return None

    def unique_values(self, value: bytes | None) -> list[tuple[str, bytes]]:
        """Return the name of each unique index, with the encoded fields under which it would list this value."""
        return []

    def holders(self, index: str, head: bytes) -> tuple[bytes, ...]:
        """Return the encoded keys of the records whose fields in the named unique index are encoded as `head`."""
        return ()

    # -- records

    def ttl_ns(self, key: bytes) -> int:
        """Return the time until this record expires, or 0 if it never does."""
        return 0

    def returned(self, record: ReturnedRecord) -> Callable[[], object]:
        """Return the function that gives a record its former value, for an undo.

        Only ready-made objects support this. The rows of transactional objects are written by the leader instead.
        """
        raise InvalidRequest(f"{self.label} cannot be undone while every node executes its commands")

    @abstractmethod
    def count(self) -> int: ...

    @abstractmethod
    def get(self, key: bytes) -> bytes | None:
        """Return the encoded value of a key, or None. Raises ValueError or TypeError for an invalid key."""

    @abstractmethod
    def frozen(self) -> Steps[Iterator[Record]]:
        """Return the records as they are now. Later commands do not change them."""

    @abstractmethod
    def prepared(self, record: Record, version: int) -> Callable[[], object]:
        """Check a new record, and return the function that stores it, which cannot fail."""


class RowSource(Source):
    """The records of an attribute of a transactional object. Equal replicas may have different bytes for them."""

    def __init__(self, replica: Replicated, attribute: RowAttribute) -> None:
        key_hint, value_hint = (None, attribute.hint) if attribute.keys is None else get_args(attribute.hint)
        super().__init__(replica, key_hint, value_hint, attribute)
        self._attribute: Final = attribute
        self._decoders: dict[int, Callable[[bytes], Any]] = {}

    @property
    def store(self) -> Store:
        return stores_of(self.replica)[self._attribute.name]

    @property
    def is_unused(self) -> bool:
        try:
            return self._attribute.is_at_beginning(getattr(self.replica, self._attribute.name))
        except ValueError:  # An import must be able to replace a value that does not decode.
            return False

    def waits_for(self, version: int, latest: int) -> str | None:
        if version >= latest:
            return None
        if why := super().waits_for(version, latest):
            return why
        # Attributes do not declare which version has added them.
        # But a new one keeps its initial value until that version is active, so an unchanged one may be new.
        if self.is_unused:
            return "it is unused, so the previous version may not have it"
        return None

    def decode(self, value: bytes) -> Any:
        return self._attribute.codec.decode(value)

    def encode(self, key: bytes, value: Any, version: int) -> bytes:
        row, translate = (
            self.store.encode(self.decode_key(key), value, Checks.AS_WRITTEN),
            self._strict(version),
        )
        return translate(encode(value)) if translate.is_needed else row

    def expectation(self, value: bytes, version: int) -> bytes:
        if max(self.schema.versions) <= version:
            return value
        return ToStored(self.schema, version)(encode(self.decode(value)))

    def _decode_at(self, row: bytes, version: int) -> Any:
        """Decode a row as programs of this version do, because some replicas may run one."""
        if max(self.schema.versions) <= version:
            return self.decode(row)
        if version not in self._decoders:
            translate, decode = FromStored(self.schema, version), decoder_of(self.value_hint)
            self._decoders[version] = lambda row: decode(translate(row))
        return self._decoders[version](self.expectation(row, version))

    def are_equal(self, one: bytes | None, other: bytes | None, version: int) -> bool:
        """Whether two rows decode to the same value.

        Even equal bytes are decoded. Decoding may fail, and must then also fail here, as on a replica that has other
        bytes for the value.
        """
        if one is None or other is None:
            return one == other
        first, second = (self.form.compared(self._decode_at(_shallow(row), version)) for row in (one, other))
        return first == second

    def initial(self, key: bytes) -> bytes | None:
        return self.get(key)

    def unique_values(self, value: bytes | None) -> list[tuple[str, bytes]]:
        if (indexes := self._attribute.indexes) is None or (fields := indexes.fields_in(value)) is None:
            return []
        return [(each.label, head) for each in indexes.unique if (head := each.unique_head(fields))]

    def holders(self, index: str, head: bytes) -> tuple[bytes, ...]:
        rows = self._rows()
        for each in () if rows.derived is None else entries_of(rows).definitions.unique:
            if each.label == index:
                items = index_in(rows, each).items(head, head + END)
                return tuple(encode(key) for _, key in islice(items, HOLDERS_MAX))
        return ()

    def _rows(self) -> Rows:
        """Return the rows of the attribute as the current call sees them."""
        tables = HERE.call.rows
        return self.store.rows if tables is None else tables[self.store.table]

    def count(self) -> int:
        return self.store.rows.count

    def get(self, key: bytes) -> bytes | None:
        row = self._rows().get(self.decode_key(key))
        return row and self.store.codec.prepared(row)

    def frozen(self) -> Steps[Iterator[Record]]:
        yield 1
        pack: Callable[[Any], bytes] = (lambda _: NO_KEY) if self.key_hint is None else encode
        spans, prepared = self.store.rows.copy().spans(), self.store.codec.prepared
        return chain.from_iterable(
            zip(map(pack, keys), map(prepared, rows), repeat(0)) for keys, rows in spans
        )

    def prepared(self, record: Record, version: int) -> Callable[[], object]:
        return partial(self._put, *self.new_row(record, version))

    def _put(self, key: Any, row: bytes) -> None:
        # Stop assuming that all replicas have byte-identical rows, because each encodes this row by itself.
        group_of(self.store.replica).database.equal_rows.end()
        self.store.rows.put(key, row)

    def new_row(self, record: Record, version: int) -> tuple[Any, bytes]:
        """Check a new record, and return its key and its row."""
        key, running = self.decode_key(record[0]), running_here()
        checks = Checks.AS_WRITTEN if running is None else checks_of(running.rules)
        return key, self.store.encode(key, self._decode_at(_shallow(record[1]), version), checks)


def _shallow(value: bytes) -> bytes:
    """Return an encoded value, or raise InvalidRequest if it is nested too deeply.

    Otherwise decoding might fail on some versions of Python only.
    """
    if is_too_deep(value):
        raise InvalidRequest(f"the value has more than {DEPTH_MAX} levels")
    return value


class _ValueSource(Source):
    """The records of a `Dict`, `Set` or `Counter`.

    All replicas have the same bytes, because callers encode the values, and a counter is a plain integer.
    """

    @cached_property
    def _codec(self) -> EntryCodec[Any]:
        return EntryCodec(self.value_hint, are_members=isinstance(self.replica, Members), name="value type")

    def decode(self, value: bytes) -> Any:
        return self._codec.decode(value)

    def encode(self, key: bytes, value: Any, version: int) -> bytes:
        encoded = self._codec.encode(value)
        if (translate := self._strict(version)).is_needed:
            translate(encode(value))
        return encoded if self._codec.types.is_plain else _shallow(encoded)


class DictSource(_ValueSource):
    def __init__(self, machine: Dictionary) -> None:
        super().__init__(machine, str, value_types_of(machine).hint)
        self._machine: Final = machine

    def count(self) -> int:
        return len(self._machine.items)

    def get(self, key: bytes) -> bytes | None:
        item = self._machine.items.get(self.decode_key(key))
        return None if item is None else item.value

    def frozen(self) -> Steps[Iterator[Record]]:
        items, age_ns = self._machine.items.shared(), self._machine.log_age_ns
        keys = yield from collect(self._machine.keys_after("", None))
        return (
            (encode(item.key), item.value, item.end_ns and max(item.end_ns - age_ns, 1))
            for item in items.values_of(keys)
        )

    def prepared(self, record: Record, version: int) -> Callable[[], object]:
        """Return the function that stores a record. A key that already exists keeps the time at which it expires."""
        key = self.decode_key(record[0])
        ttl_ns = record[2] if self._machine.items.get(key) is None else self.ttl_ns(record[0])
        return partial(self._machine.put.direct, key, record[1], ttl_ns)

    def ttl_ns(self, key: bytes) -> int:
        item = self._machine.items.get(self.decode_key(key))
        if item is None or not item.end_ns:
            return 0
        return max(item.end_ns - self._machine.log_age_ns, 1)

    def returned(self, record: ReturnedRecord) -> Callable[[], object]:
        key = self.decode_key(record.key)
        if record.is_deleted:
            return partial(self._machine.delete.direct, key)
        return partial(self._machine.put.direct, key, record.value, record.ttl_ns)


class SetSource(_ValueSource):
    """The members of a `Set` as records. The key of each record is its encoded value."""

    def __init__(self, machine: Members) -> None:
        super().__init__(machine, None, value_types_of(machine).hint)
        self._machine: Final = machine

    def encode(self, key: bytes, value: Any, version: int) -> bytes:
        encoded = super().encode(key, value, version)
        if isinstance(self.schema.kind, str):
            return encoded
        # Equal members need equal bytes, whichever fields are unset, and whether a float is 1 or 1.0.
        return self._codec.encode(in_order(completed(self._codec.decode(encoded)), assign=set_any_field))

    def count(self) -> int:
        return len(self._machine.members)

    def get(self, key: bytes) -> bytes | None:
        return key if key in self._machine.members else None

    def frozen(self) -> Steps[Iterator[Record]]:
        members = yield from collect(self._machine.members)
        return ((member, member, 0) for member in drain(members))

    def prepared(self, record: Record, version: int) -> Callable[[], object]:
        return partial(self._machine.add.direct, record[1])

    def returned(self, record: ReturnedRecord) -> Callable[[], object]:
        method = self._machine.remove if record.is_deleted else self._machine.add
        return partial(method.direct, record.key)


class CounterSource(_ValueSource):
    def __init__(self, machine: Counter) -> None:
        super().__init__(machine, None, int)
        self._machine: Final = machine

    def initial(self, key: bytes) -> bytes | None:
        return encode(0)

    def count(self) -> int:
        return 1

    def get(self, key: bytes) -> bytes | None:
        return self._encoded()

    def frozen(self) -> Steps[Iterator[Record]]:
        yield 1
        return iter([(NO_KEY, self._encoded(), 0)])

    def _encoded(self) -> bytes:
        try:
            return encode(self._machine.value)
        except OverflowError:
            raise InvalidRequest(
                f"the counter {self.label!r} has more than 64 bits, which a record cannot have: leave it out, or bring "
                "it back into that range with `add`. `totora state` shows its value"
            ) from None

    def prepared(self, record: Record, version: int) -> Callable[[], object]:
        return partial(setattr, self._machine, "value", self.decode(record[1]))

    def returned(self, record: ReturnedRecord) -> Callable[[], object]:
        return partial(setattr, self._machine, "value", self.decode(record.value))


def sources_of(replicas: Iterable[Replicated]) -> Iterator[Source]:
    """Yield the parts of these objects that can be exported. Plain classes, queues, locks and barriers have none."""
    for replica in replicas:
        if replica.__totora_transactional__:
            for attribute in row_attributes(state_of(type(replica)).attributes):
                yield RowSource(replica, attribute)
        elif type(replica) is Counter:
            yield CounterSource(replica)
        elif type(replica) is Dictionary and value_types_of(replica).stored is not None:
            yield DictSource(replica)
        elif type(replica) is Members and value_types_of(replica).stored is not None:
            yield SetSource(replica)
