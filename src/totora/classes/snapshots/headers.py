"""The parts of a snapshot that hold no attribute.

Each is stored as the name of an attribute, with a prefix and an empty value, because earlier releases ignore such a part.
"""

import base64
import zlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, Literal

import msgspec

from ...schema.catalog import CATALOG_BYTES_MAX
from ...schema.models import encode
from ..declaring.events import event_log_at
from ..declaring.metadata import as_owner, is_ready_made, saved_of
from ..declaring.replicated import Replicated
from ..declaring.tables.attribute import RowAttribute
from ..store.changes import Agreed, Name
from ..store.equal_rows import Extents
from ..values.attributes import PART, read_part, state_of

MARKER: Final = encode(("with cycles, which only a later release of totora can read", "", None))
"""The part that precedes a value whose cycles were replaced by links.

Earlier releases would skip the links and restore a wrong state. So this part names an unknown object, which they
refuse.
"""

_EQUAL, _AGREED, _NEXT_NUMBER, _FAILURE, _UNCOMPARED = "&", "%", ">", "?", "~"

_Form = Literal["table", "row", "events", "plain", "missing"]
"""How a program keeps an attribute."""

_DECODE_EQUAL: Final = msgspec.json.Decoder(list[tuple[Name, bytes, _Form]]).decode
_DECODE_AGREED: Final = msgspec.msgpack.Decoder(list[tuple[Name, Agreed]]).decode


def header_part(owner: str, prefix: str, text: str) -> bytes:
    """Encode a header as a part with an empty value. `owner` must be an object that all members know."""
    return msgspec.msgpack.encode((owner, prefix + text, None))


def uncompared_parts(objects: Mapping[str, Replicated]) -> Iterator[bytes]:
    """Yield a header for each object of the user, with the attributes that replicas do not compare.

    The header also shows that no earlier release wrote the snapshot.
    """
    for name, replica in objects.items():
        if not is_ready_made(type(replica)):
            yield header_part(
                name, _UNCOMPARED, msgspec.json.encode(sorted(saved_of(replica).uncompared)).decode()
            )


class Headers(msgspec.Struct):
    """What a snapshot records before all attributes.

    equal: the rows that are equal on all replicas (`EqualRows`). After `read`, only what holds for the restored state.
    next_number: where numbers continue since a restore from a backup. An object of a later version must skip the same numbers,
        because the former cluster may have used it after the backup. But a snapshot cannot contain that object, because the
        previous release would refuse it.
    failed_migration: the last failure of a migration, so that it is still known when its entry is gone.
    """

    equal: dict[Name, bytes] = {}
    agreed: dict[Name, Agreed] = {}
    next_number: int = 0
    failed_migration: str | None = None
    uncompared: dict[str, set[str]] = {}

    def parts(self, owner: str, objects: Mapping[str, Replicated]) -> Iterator[bytes]:
        """Yield the headers as parts of a snapshot, except for `uncompared`, which `uncompared_parts` writes."""
        if self.equal:
            items = [(name, extent, _form_of(objects, name)) for name, extent in sorted(self.equal.items())]
            yield header_part(owner, _EQUAL, msgspec.json.encode(items).decode())
        if self.agreed:
            data = zlib.compress(msgspec.msgpack.encode(sorted(self.agreed.items())))
            yield header_part(owner, _AGREED, base64.b64encode(data).decode())
        if self.next_number:
            yield header_part(owner, _NEXT_NUMBER, str(self.next_number))
        if self.failed_migration is not None:
            yield header_part(owner, _FAILURE, self.failed_migration)

    def read(self, parts: Iterable[bytes], objects: Mapping[str, Replicated]) -> Iterator[bytes]:
        """Take the headers out of these parts, and yield the others."""
        for part in parts:
            owner, stored, _ = read_part(part)
            prefix, text = stored[:1], stored[1:]
            if prefix == _EQUAL:
                for name, extent, saved in _DECODE_EQUAL(text):
                    if _stays_equal(saved, _form_of(objects, name)):
                        self.equal[name] = extent
            elif prefix == _AGREED:
                data = zlib.decompressobj().decompress(base64.b64decode(text), CATALOG_BYTES_MAX)
                self.agreed.update(_DECODE_AGREED(data))
            elif prefix == _NEXT_NUMBER:
                self.next_number = int(text)
            elif prefix == _FAILURE:
                self.failed_migration = text
            elif prefix == _UNCOMPARED and owner in objects:
                self.uncompared[owner] = msgspec.json.decode(text, type=set[str])
            else:
                yield part
                continue
            PART.decode(part)  # No decoder of an attribute would notice that this part is damaged.


def _stays_equal(saved: _Form, now: _Form) -> bool:
    """Whether an attribute still has equal bytes on all replicas if it is saved in one form and restored in `now`.

    A missing table is restored as empty, which is equal everywhere. Another missing attribute gets its initial value,
    which this node encodes itself. The bytes of a dictionary that has been a table, or plain, depend on the releases
    that the node has run.
    """
    return now == saved != "plain" or now == "missing" or (saved, now) == ("missing", "table")


def _form_of(objects: Mapping[str, Replicated], name: Name) -> _Form:
    attribute = state_of(type(objects[name[0]])).stored.get(name[1]) if name[0] in objects else None
    if isinstance(attribute, RowAttribute):
        return "row" if attribute.keys is None else "table"
    if attribute is None:
        return "missing"
    return "plain" if event_log_at(objects[name[0]], name[1]) is None else "events"


def extents_of(objects: Mapping[str, Replicated]) -> Extents:
    """Return how much of each attribute of these objects has the same bytes on all replicas."""
    group = next((as_owner(each).group for each in objects.values()), None)
    return {} if group is None else group.database.equal_rows.extents
