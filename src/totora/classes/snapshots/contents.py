"""The content of a snapshot of replicated objects: parts of the form (object, attribute, value).

A value of type `Buckets` has one part for each bucket, and a table has several too. Any other value has one part. The last parts
are `corrections`.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

import msgspec

from ...errors import ConfigurationError
from ..declaring.replicated import Replicated
from ..declaring.tables.store import Store
from ..store.changes import Name
from ..store.containers.rows import Rows
from ..values.attributes import state_of
from .headers import Headers

WRITER: Final = ""
"""The attribute name under which a snapshot stores the version of the program that wrote it.

A snapshot has this header only if that version is later than the one in force.
"""

_ENCODE: Final = msgspec.msgpack.Encoder().encode
_EMPTY: Final = frozenset(map(_ENCODE, (None, False, 0, 0.0, "", b"", (), {})))
"""Encoded empty values. If a class has no attribute for such a value, no data is lost."""


@dataclass
class Edits:
    """How this program differs from the one that wrote a snapshot (`stored_types`).

    extended: the names of the objects and attributes whose records lack fields that were added since.
    unchanged: those that the snapshot itself describes with the schema that they have now.
    unmarked_conversions: a sentence for each class that has become transactional without a new version.
    version: the program version that was in force.
    rewritten: the attributes whose stored bytes this program has changed, by their stored names.
    as_saved: the rows of the `unchanged` attributes, from before any `prepare()`.
    """

    extended: set[tuple[str, str]] = field(default_factory=set)
    unchanged: set[tuple[str, str]] = field(default_factory=set)
    unmarked_conversions: list[str] = field(default_factory=list)
    version: int | None = None
    rewritten: set[Name] = field(default_factory=set)
    headers: Headers = field(default_factory=Headers)
    as_saved: dict[Store, Rows] = field(default_factory=dict)


def removals(objects: Mapping[str, Replicated]) -> list[int]:
    """Return the program versions that removed attributes, or fields of their values."""
    states = [state_of(type(each)) for each in objects.values()]
    fields = [
        version for state in states for each in state.attributes.values() for version in each.schema.removals
    ]
    return fields + [version for state in states for version in state.removed.values()]


def is_used(replica: Replicated) -> bool:
    """Whether the state differs from the initial state of the class."""
    return any(used_attributes(replica))


def used_attributes(replica: Replicated) -> Iterator[str]:
    """Return the attributes that differ from their initial values."""
    attributes = state_of(type(replica)).attributes.items()
    return (name for name, attribute in attributes if not attribute.is_at_beginning(getattr(replica, name)))


def has_data(value: msgspec.Raw) -> bool:
    """Whether an encoded value in a snapshot is not empty, so that dropping it would lose data."""
    return bytes(value) not in _EMPTY


def attribute_gone(kind: str, stored: str, version: int) -> ConfigurationError:
    """Build the error for a stored attribute that the class lacks. It suggests a removal in `version`."""
    return ConfigurationError(
        f"the snapshot contains {kind}.{stored}, and the class has no such attribute. If it has another name now, write "
        f"`class {kind}(Replicated, renamed={{'new name': {stored!r}}})`. If it is gone since version {version} of your program, "
        f"write `removed={{{stored!r}: {version}}}`"
    )
