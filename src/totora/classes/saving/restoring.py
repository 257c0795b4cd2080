"""Puts the parts of a snapshot into replicated objects."""

from collections.abc import Collection, Iterator, Mapping
from itertools import chain, pairwise
from typing import Any

import msgspec

from ...errors import ConfigurationError
from ...state.machine.steps import finish
from ...version_numbers import program_of
from ..declaring.conversion import follow_conversion
from ..declaring.events import event_log_at
from ..declaring.finished import call_hook
from ..declaring.metadata import saved_of
from ..declaring.replicated import Replicated, is_plain, prepare
from ..declaring.tables.attribute import row_attributes
from ..declaring.tables.store import stores_of
from ..plain.corrections import PREFIX, Correction, applies, correct, decode_corrections
from ..plain.preparing import prepare_restored
from ..snapshots.agreed_values import read_as
from ..snapshots.contents import WRITER, Edits, attribute_gone, has_data
from ..snapshots.findings import Path
from ..snapshots.headers import MARKER
from ..store.containers.rows import Rows
from ..values.attributes import PART, read_part, state_of
from ..values.builder import Builder
from ..values.unset_fields import set_added_fields


def restore(objects: Mapping[str, Replicated], parts: Iterator[bytes], newest: int, edits: Edits) -> None:
    """Replace the states of the objects with those in a snapshot. Attributes that it lacks get their initial values.

    edits: how the program differs from the snapshot's writer. It is complete only after all parts are read.

    Raises ConfigurationError if the snapshot contains data that this program does not know.
    """
    for replica in objects.values():
        call_hook(replica, "forget")
    restored = _read_parts(objects, parts, program_of(newest), edits)
    for (name, stored), agreed in edits.headers.agreed.items():
        if name in objects:
            finish(read_as(objects[name], stored, agreed))
    for name, attribute in edits.extended:
        if attribute not in stores_of(objects[name]):  # Rows get their added fields when they are decoded.
            set_added_fields(getattr(objects[name], attribute))
    for name, replica in objects.items():
        _end_rows(name, replica, restored, edits)
    for name, replica in objects.items():
        _prepare(name, replica, restored, edits)


def _read_parts(
    objects: Mapping[str, Replicated], parts: Iterator[bytes], newest: int, edits: Edits
) -> Collection[Path]:
    """Restore each part of a snapshot into its attribute, and return the attributes that had a part.

    `newest` is the version of this program.
    """
    writer = 0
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
            # Decode the part only to detect damage, because it belongs to no attribute whose decoder would do so.
            PART.decode(part)
        if stored == WRITER:
            writer = msgspec.msgpack.decode(value, type=int)
        elif (name, stored) in edits.headers.agreed and _restore_events(objects[name], stored, value):
            first_parts[name, stored] = None
        elif stored in state.stored:
            path = name, stored
            follow_conversion(objects[name], edits.version or 1)
            # `MARKER` precedes a part whose values have reference cycles, which `Builder` must rebuild.
            tree = trees if previous == MARKER else None
            decoded = state.stored[stored].restore(
                objects[name], value, tree, is_first=path not in first_parts
            )
            first_parts.setdefault(path, decoded)
        elif stored.startswith(PREFIX):
            corrections += decode_corrections(stored)
        elif stored not in state.removed and writer <= newest and has_data(value):
            # The snapshot has data for an attribute that this program neither declares nor marks as removed.
            # That is allowed only if a later release wrote the snapshot, because it may have added the attribute.
            in_force = edits.version or newest
            raise attribute_gone(kind.__name__, stored, max(in_force + 1, newest))
    if corrections or trees.unfilled:
        correct(
            objects, [each for each in corrections if applies(objects, each)], first_parts, trees.unfilled
        )
    return first_parts.keys()


def _end_rows(name: str, replica: Replicated, restored: Collection[Path], edits: Edits) -> None:
    """Check the rows whose type has changed, and build the indexes."""
    for attribute in row_attributes(state_of(type(replica)).attributes):
        store = stores_of(replica)[attribute.name]
        if (name, attribute.name) not in edits.unchanged:
            attribute.require_readable(replica)
        elif (name, attribute.stored) in restored:  # The checksums in the snapshot hold for these rows.
            edits.as_saved[store] = Rows(store.rows)
        finish(attribute.end_restore(store))


def _prepare(name: str, replica: Replicated, restored: Collection[Path], edits: Edits) -> None:
    uncompared = edits.headers.uncompared.get(name)
    saved = saved_of(replica)
    saved.uncompared = set(uncompared or ())
    saved.changed_by_prepare = []
    if is_plain(replica) and type(replica).prepare is not Replicated.prepare:
        prepare_restored(name, replica, {stored for owner, stored in restored if owner == name}, uncompared)
    else:
        prepare(replica)


def _restore_events(replica: Replicated, stored: str, value: msgspec.Raw) -> bool:
    """Restore a stream of events as bytes, without decoding them. Returns False if the attribute is no such stream."""
    if (log := event_log_at(replica, stored)) is None or not log.may_keep_encoded:
        return False
    try:
        log.restore_encoded(replica, value)
    except ValueError:
        # The stored value has another type. The ordinary restore of the attribute reports that.
        return False
    return True
