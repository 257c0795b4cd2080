"""The content of a snapshot of replicated objects: parts of the form (object, attribute, value).

A value of type `Buckets` has one part for each bucket, and a table has several too. Any other value has one part. The last parts
are `corrections`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain, pairwise
from typing import Any, Final

import msgspec

from ...core.version_numbers import program_of
from ...errors import ConfigurationError, SnapshotFailed
from ..classes.conversion import follow_conversion
from ..classes.events import event_log_at
from ..classes.replicated import Replicated
from ..classes.tables.attribute import RowAttribute, row_attributes
from ..classes.tables.store import Store, stores_of
from ..every_node.corrections import PREFIX, Converted, Correction, Path, Shared, correct, decode_corrections
from ..every_node.cycles import MARKER
from ..every_node.preparing import UNCOMPARED, add_uncompared, decode_uncompared, prepare_restored
from ..every_node.unsaved import require_saved
from ..store.changes import Agreed
from ..store.containers.rows import Rows
from ..store.equal_rows import Extents
from ..store.steps import finish
from ..values.attributes import PART, read_part, state_of
from ..values.builder import Builder
from ..values.unset_fields import set_added_fields
from .agreed_types import Place
from .agreed_values import read_as
from .capture import Capture

_WRITER: Final = ""
"""The attribute name of the part with the program version of the writer. Only snapshots of a later program than the version in
force have this part.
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
    agreed: the agreed types in the snapshot.
    as_saved: the rows of the `unchanged` attributes, from before any `prepare()`.
    """

    extended: set[tuple[str, str]] = field(default_factory=set)
    unchanged: set[tuple[str, str]] = field(default_factory=set)
    unmarked_conversions: list[str] = field(default_factory=list)
    version: int | None = None
    rewritten: set[Place] = field(default_factory=set)
    agreed: dict[Place, Agreed] = field(default_factory=dict)
    as_saved: dict[Store, Rows] = field(default_factory=dict)


def removals(objects: Mapping[str, Replicated]) -> list[int]:
    """The program versions that removed attributes, or fields of their values."""
    states = [state_of(type(each)) for each in objects.values()]
    fields = [
        version for state in states for each in state.attributes.values() for version in each.schema.removals
    ]
    return fields + [version for state in states for version in state.removed.values()]


def is_used(replica: Replicated) -> bool:
    """Whether the state differs from the initial state of the class."""
    return any(used_attributes(replica))


def used_attributes(replica: Replicated) -> Iterator[str]:
    """The attributes that differ from their initial values."""
    attributes = state_of(type(replica)).attributes.items()
    return (name for name, attribute in attributes if not attribute.is_at_beginning(getattr(replica, name)))


def capture(
    objects: Mapping[str, Replicated],
    version: int,
    newest: int,
    *,
    sort_sets: bool,
    equal: Extents | None = None,
) -> Capture:
    """Begin a snapshot of the objects.

    version: the version in force.
    newest: the latest version that this program knows.
    equal: see `Capture`.

    Raises SnapshotFailed if the snapshot would be incomplete.
    """
    program = program_of(version)
    if (gone_since := max(removals(objects), default=0)) > program:
        raise SnapshotFailed(
            f"version {gone_since} of the program has removed an attribute or a field, "
            f"which members with version {program} may still need: "
            "there are snapshots again once all members are upgraded"
        )
    for replica in objects.values():
        require_saved(replica)
    taken = add_uncompared(Capture(objects, sort_sets=sort_sets, equal=equal))
    if program_of(newest) > program:
        taken.prepend(_ENCODE((next(iter(objects)), _WRITER, program_of(newest))))
    return taken


def restore(
    objects: Mapping[str, Replicated],
    parts: Iterator[bytes],
    newest: int,
    edits: Edits | None = None,
) -> None:
    """Replace the states of the objects with those in the snapshot. Attributes without data in the snapshot get their initial
    values.

    edits: it is read after all parts.

    Raises ConfigurationError if the snapshot contains data that this program does not know.
    """
    edits = edits or Edits()
    for replica in objects.values():
        replica.forget()
    writer = 0
    uncompared: dict[str, set[str]] = {}
    corrections: list[Correction] = []
    first_parts: dict[Path, Any] = {}
    trees = Builder(is_tree=True)
    for previous, part in pairwise(chain([b""], parts)):
        if part == MARKER:
            continue
        name, stored, value = read_part(part)
        if name not in objects:
            raise ConfigurationError(f"the snapshot holds an object {name!r}: add it to objects=")
        kind = type(objects[name])
        state = state_of(kind)
        if stored not in state.stored:
            PART.decode(part)  # No decoder of an attribute would notice that this part is damaged.
        if stored == _WRITER:
            writer = msgspec.msgpack.decode(value, type=int)
        elif (name, stored) in edits.agreed and _restore_events(objects[name], stored, value):
            first_parts[name, stored] = None
        elif stored in state.stored:
            path = name, stored
            follow_conversion(objects[name], edits.version or 1)
            tree = trees if previous == MARKER else None
            decoded = state.stored[stored].restore(
                objects[name], value, tree, is_first=path not in first_parts
            )
            first_parts.setdefault(path, decoded)
        elif stored.startswith(PREFIX):
            corrections += decode_corrections(stored)
        elif stored.startswith(UNCOMPARED):
            uncompared[name] = decode_uncompared(stored)
        elif stored not in state.removed and writer <= program_of(newest) and has_data(value):
            in_force = edits.version or program_of(newest)
            raise attribute_gone(kind.__name__, stored, max(in_force + 1, program_of(newest)))
    correct(objects, [each for each in corrections if _applies(objects, each)], first_parts, trees.unfilled)
    for (name, stored), agreed in edits.agreed.items():
        if name in objects:
            finish(read_as(objects[name], stored, agreed))
    for name, attribute in edits.extended:
        if attribute not in stores_of(objects[name]):
            set_added_fields(getattr(objects[name], attribute))
    for name, replica in objects.items():
        for rows in row_attributes(state_of(type(replica)).attributes):
            store = stores_of(replica)[rows.name]
            if (name, rows.name) not in edits.unchanged:
                rows.require_readable(replica)
            elif (name, rows.stored) in first_parts:
                edits.as_saved[store] = Rows(store.rows)
            finish(rows.end_restore(store))
    for name, replica in objects.items():
        restored = {stored for owner, stored in first_parts if owner == name}
        prepare_restored(name, replica, restored, uncompared.get(name))


def _restore_events(replica: Replicated, stored: str, value: msgspec.Raw) -> bool:
    """Keep events as bytes, because commands run once. False: the attribute has no such events."""
    if (log := event_log_at(replica, stored)) is None or not log.may_keep_encoded:
        return False
    try:
        log.restore_encoded(replica, value)
    except ValueError:  # The attribute reports that it had another type.
        return False
    return True


def has_data(value: msgspec.Raw) -> bool:
    """Whether data would be lost without this value of a part."""
    return bytes(value) not in _EMPTY


def _applies(objects: Mapping[str, Replicated], correction: Correction) -> bool:
    """Whether a correction concerns only plain attributes. Raises ConfigurationError if rows would lose what it restores."""
    for path in (correction.path, correction.first) if isinstance(correction, Shared) else (correction.path,):
        attribute = state_of(type(objects[path[0]])).stored.get(path[1]) if path[0] in objects else None
        if not isinstance(attribute, RowAttribute):
            continue
        if not isinstance(correction, Converted):
            raise attribute.not_convertible("an object that is also in another place of the state")
        is_mapping_of_table = len(path) == 2 and attribute.keys is not None
        if not is_mapping_of_table and not _is_equal_without(correction):
            raise attribute.not_convertible(
                f"a value of type {correction.kind} that its annotation does not name"
            )
        return False
    return True


def _is_equal_without(correction: Converted) -> bool:
    """Whether the decoded value equals the original and behaves like it, as 1.0 does in place of 1."""
    return correction.kind == "Enum" or (
        correction.kind == "int" and float(correction.data) == correction.data
    )


def attribute_gone(kind: str, stored: str, version: int) -> ConfigurationError:
    """The error for a stored attribute that the class lacks. version: the one to suggest for its removal."""
    return ConfigurationError(
        f"the snapshot contains {kind}.{stored}, and the class has no such attribute. If it has another name now, write "
        f"`class {kind}(Replicated, renamed={{'new name': {stored!r}}})`. If it is gone since version {version} of your program, "
        f"write `removed={{{stored!r}: {version}}}`"
    )
