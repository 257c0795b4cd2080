"""The part of a snapshot with its `EqualRows`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, Literal, TypeAlias

import msgspec

from ..classes.events import event_log_at
from ..classes.replicated import Replicated
from ..classes.tables.attribute import RowAttribute
from ..store.equal_rows import Extents, Name
from ..values.attributes import read_part, state_of

_PREFIX: Final = "&"
"""It is stored as the name of an attribute with this prefix and an empty value, which earlier releases ignore."""

_Form: TypeAlias = Literal["table", "row", "events", "plain", "missing"]
"""How a program keeps an attribute."""

_DECODE: Final = msgspec.json.Decoder(list[tuple[Name, bytes, _Form]]).decode


def equal_part(owner: str, objects: Mapping[str, Replicated], extents: Extents) -> bytes:
    """owner: an object that all members know."""
    items = [(name, extent, _form_of(objects, name)) for name, extent in sorted(extents.items())]
    return msgspec.msgpack.encode((owner, _PREFIX + msgspec.json.encode(items).decode(), None))


def without_equal_part(
    parts: Iterable[bytes], objects: Mapping[str, Replicated], extents: dict[Name, bytes]
) -> Iterator[bytes]:
    """The other parts. extents: gets those that hold for the restored state."""
    for part in parts:
        stored = read_part(part)[1]
        if not stored.startswith(_PREFIX):
            yield part
            continue
        extents.update(
            (name, extent)
            for name, extent, saved in _DECODE(stored.removeprefix(_PREFIX))
            if _stays_equal(saved, _form_of(objects, name))
        )


def _stays_equal(saved: _Form, now: _Form) -> bool:
    """A table without parts is empty. Another attribute gets its initial value, which this node encodes itself.

    The bytes of a dictionary that has been a table, or plain, depend on the releases that the node has run.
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
    """Those of the group of these objects."""
    group = next((each.__totora__.group for each in objects.values()), None)
    return {} if group is None else group.equal_rows.extents
