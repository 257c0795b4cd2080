"""`Definitions`: the indexes of one table, and how their entries follow from the bytes of a row.

An entry is a *head*, which consists of the packed fields, followed by the packed key of the row.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from copy import copy
from operator import attrgetter
from typing import Any, Final
from zlib import crc32

import msgspec
from msgspec import inspect as mi

from ....errors import ConfigurationError
from ....schema.defaults import is_constant
from ....schema.models import encode
from ....schema.schema_reader import schema_of
from ....schema.translation import FromStored
from ....schema.type_info import type_info
from ...schema.reading import Reading
from .declaration import Declaration
from .ordering import NONE, Order, bare, key_form, key_packer, order_of

Fields = Any
"""A partly decoded row, which has the indexed fields as its attributes."""


class Definition:
    """The fields of one index, and how their values are packed into sortable bytes.

    position: the number of the index among those of its table.
    keys: a name for the type of the table's keys (`key_form`).
    mark: a checksum of `keys`, and of the names and stored types of the fields. Cursors include it, so that an index
        with other fields refuses them.
    """

    def __init__(
        self,
        owner: str,
        name: str,
        position: int,
        declared: Declaration,
        orders: Mapping[str, Order],
        keys: str,
    ) -> None:
        self.label: Final = f"{owner}.{name}"
        self.position: Final = position
        self.fields: Final = declared.fields
        self.is_unique: Final = declared.is_unique
        self.orders: Final = tuple(orders[each] for each in self.fields)
        forms = [f"{each}:{orders[each].stored.__name__}" for each in self.fields]
        self.mark: Final = crc32(" ".join([*forms, keys]).encode())
        self.values_of: Final[Callable[[Any], object]] = attrgetter(*self.fields)
        self._packs: Final = [(each, orders[each].pack) for each in self.fields]

    def head(self, fields: Fields) -> bytes:
        return b"".join([pack(getattr(fields, name)) for name, pack in self._packs])

    def unique_head(self, fields: Fields) -> bytes | None:
        """Pack the indexed fields of a row for the check of uniqueness.

        Returns None if a field is None or NaN, because such a row is no duplicate of any other.
        """
        parts = [pack(getattr(fields, name)) for name, pack in self._packs]
        return None if NONE in parts else b"".join(parts)

    def packed(self, at: int, value: object) -> bytes:
        """Pack a value that the user has given for the field at position `at`. Raises TypeError for a wrong type."""
        try:
            return self.orders[at].checked(value)
        except TypeError as error:
            raise TypeError(f"the field {self.fields[at]} of {self.label} {error}") from None


class Definitions:
    """All indexes of one table, with a decoder for just their fields.

    owner: the name of the class that has the table.
    key_hint, row_hint: the types of the table.
    orders: the `Order` of each indexed field.
    decode: returns the `Fields` of a row, which can always be packed. It runs no code of the user, and may raise one of
        `UNREADABLE`.
    edits: the changes that `decode` makes to the indexed fields of older rows, such as filling in a missing one.

    Raises ConfigurationError if the records cannot have these indexes.
    """

    def __init__(self, owner: str, declared: Mapping[str, Declaration], key_hint: Any, row_hint: Any) -> None:
        record = bare(type_info(row_hint))
        if not isinstance(record, mi.StructType | mi.DataclassType | mi.NamedTupleType):
            raise ConfigurationError(
                f"{owner}.{next(iter(declared))} needs a table whose values are of one dataclass, struct, named tuple or model"
            )
        types = {each.name: each.type for each in record.fields}
        self.orders: Final[dict[str, Order]] = {}
        for name, declaration in declared.items():
            for field in declaration.fields:
                try:
                    if field not in types:
                        raise TypeError("the records store no such field")
                    self.orders[field] = order_of(types[field])
                except TypeError as error:
                    raise ConfigurationError(
                        f"{owner}.{name} cannot have the field {field}: {error}"
                    ) from None
        self.by_name: Final = {
            name: Definition(owner, name, position, each, self.orders, key_form(type_info(key_hint)))
            for position, (name, each) in enumerate(declared.items())
        }
        self.all: Final = tuple(self.by_name.values())
        self.unique: Final = tuple(each for each in self.all if each.is_unique)
        self.pack_key: Final = key_packer(type_info(key_hint))
        decode = msgspec.msgpack.Decoder(_projection(record, self.orders)).decode
        from_stored = FromStored(schema_of(row_hint, allows_custom=True))
        self.decode: Callable[[bytes], Fields] = (
            (lambda row: decode(from_stored(row))) if from_stored.is_needed else decode
        )
        self.edits: list[object] = []

    def with_reading(self, reading: Reading | None) -> Definitions:
        """Return definitions that first pass each row through `reading`, which fills in missing fields.

        Returns `self` if that would change no indexed field.
        """
        if reading is None or not (edits := reading.effect_on(self.orders)):
            return self
        definitions, decode = copy(self), self.decode
        definitions.edits, definitions.decode = edits, lambda row: decode(reading(row))
        return definitions

    def fields_in(self, row: bytes | None) -> Fields | None:
        """Decode the indexed fields of a row. Returns None if there is no row, or this release cannot read them."""
        try:
            return self.decode(row) if row else None
        except UNREADABLE:
            return None


UNREADABLE: Final = (ValueError, OverflowError, msgspec.MsgspecError)


def _projection(
    record: mi.StructType | mi.DataclassType | mi.NamedTupleType, orders: Mapping[str, Order]
) -> Any:
    """Build a struct type that decodes only the indexed fields of a stored record. msgspec skips the others."""
    positional = record if isinstance(record, mi.StructType) and record.array_like else None
    is_array = positional is not None or isinstance(record, mi.NamedTupleType)
    stored: Sequence[mi.Field] = [each for each in record.fields if is_array or each.name in orders]
    fields: list[Any] = [
        (each.name, orders[each.name].stored | None, _default_of(each, orders[each.name]))
        if each.name in orders
        else (each.name, msgspec.Raw, None)
        for each in stored
    ]
    return msgspec.defstruct(
        "Fields",
        fields,
        rename={each.name: each.encode_name for each in stored},
        array_like=is_array,
        tag=None if positional is None else positional.tag,
        tag_field=None if positional is None else positional.tag_field,
        kw_only=True,
        gc=False,
    )


def _default_of(field: mi.Field, order: Order) -> object:
    """Return the value of an indexed field in a row that was stored before the field was added.

    Returns NODEFAULT if there is no value that all nodes would agree on.
    """
    default, factory = field.default, field.default_factory
    if factory is not msgspec.NODEFAULT:
        default = factory() if is_constant(factory) else msgspec.NODEFAULT
    elif not field.required and (default is msgspec.NODEFAULT or default is msgspec.UNSET):
        return None
    with suppress(TypeError, *UNREADABLE):
        return msgspec.msgpack.decode(encode(default), type=order.stored | None)
    return msgspec.NODEFAULT
