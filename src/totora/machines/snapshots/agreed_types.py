"""The *agreed type* of a table, attribute or queue: every value that the leader writes to it fits this type.

These types are a part of the state while commands run once (docs/design/execution.md#releases).
"""

from __future__ import annotations

import base64
import zlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, TypeAlias

import msgspec

from ...schema.catalog import CATALOG_BYTES_MAX, VALUES, ObjectTypes
from ...schema.compatibility import SchemaComparison, Use
from ...schema.schema import Schema
from ..store.changes import Agreed
from ..values.attributes import PART

JOBS: Final = VALUES
"""The name of the jobs of a queue, in place of an attribute."""

_PREFIX: Final = "%"
"""They are stored as the name of an attribute with this prefix and an empty value."""

_NO_VALUE: Final = msgspec.msgpack.encode(None)


Place: TypeAlias = tuple[str, str]
"""The name of an object, and the stored name of one of its attributes."""

_DECODE: Final = msgspec.msgpack.Decoder(list[tuple[Place, Agreed]]).decode


def described(name: str, types: ObjectTypes, agreed: Mapping[Place, Agreed]) -> ObjectTypes:
    """The types for the catalog of a snapshot. Rows and events have the agreed ones, unless this program lacks a part of them.

    types: those of the object in this program.
    """
    attributes = dict(types.attributes)
    for stored, own in types.attributes.items():
        found = agreed.get((name, stored))
        if found is not None and reads_all_of(own, found.schema):
            attributes[stored] = found.schema
    return msgspec.structs.replace(types, attributes=attributes)


def reads_all_of(own: Schema, other: Schema) -> bool:
    comparison = SchemaComparison(other, own, Use.STATE)
    return not (comparison.conflicts or comparison.dropped or comparison.lost)


def agreed_part(owner: str, agreed: Mapping[Place, Agreed]) -> bytes:
    """owner: an object that all members know."""
    data = zlib.compress(msgspec.msgpack.encode([(place, agreed[place]) for place in sorted(agreed)]))
    return msgspec.msgpack.encode((owner, _PREFIX + base64.b64encode(data).decode(), None))


def without_agreed(parts: Iterable[bytes], agreed: dict[Place, Agreed]) -> Iterator[bytes]:
    """The other parts. agreed: gets the types, which come before all attributes."""
    for part in parts:
        stored = PART.decode(part)[1] if part.endswith(_NO_VALUE) else ""
        if stored.startswith(_PREFIX):
            data = base64.b64decode(stored.removeprefix(_PREFIX))
            agreed.update(_DECODE(zlib.decompressobj().decompress(data, CATALOG_BYTES_MAX)))
        else:
            yield part
