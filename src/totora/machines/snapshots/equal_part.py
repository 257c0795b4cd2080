"""The part of a snapshot with its `EqualRows`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from ..encoding.state import read_part, state_of
from ..equal_rows import Extents, Name
from ..replicated import Replicated
from ..tables.attribute import RowAttribute

_PREFIX: Final = "&"
"""It is stored as the name of an attribute with this prefix and an empty value, which earlier releases ignore."""

_DECODE: Final = msgspec.json.Decoder(list[tuple[Name, bytes]]).decode


def equal_part(owner: str, extents: Extents) -> bytes:
    """owner: an object that all members know."""
    text = msgspec.json.encode(sorted(extents.items())).decode()
    return msgspec.msgpack.encode((owner, _PREFIX + text, None))


def without_equal_part(
    parts: Iterable[bytes], objects: Mapping[str, Replicated], extents: dict[Name, bytes]
) -> Iterator[bytes]:
    """The other parts. extents: has those of the restored state after the last part."""
    saved: dict[Name, bytes] = {}
    present: set[Name] = set()
    for part in parts:
        owner, stored, _ = read_part(part)
        if stored.startswith(_PREFIX):
            saved.update(_DECODE(stored.removeprefix(_PREFIX)))
        else:
            present.add((owner, stored))
            yield part
    extents.update(
        (name, extent) for name, extent in saved.items() if name in present or not _is_one_row(objects, name)
    )


def _is_one_row(objects: Mapping[str, Replicated], name: Name) -> bool:
    """Without a part, such an attribute gets its initial value in the encoding of this node. A table is empty."""
    attribute = state_of(type(objects[name[0]])).stored.get(name[1]) if name[0] in objects else None
    return isinstance(attribute, RowAttribute) and attribute.keys is None


def extents_of(objects: Mapping[str, Replicated]) -> Extents:
    """Those of the group of these objects."""
    group = next((each.__totora__.group for each in objects.values()), None)
    return {} if group is None else group.equal_rows.extents
