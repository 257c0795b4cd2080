"""Calls `prepare()` after a restore, and keeps it from changing the stored state.

Replicas that have not restarted do not call it. So whatever it changes in annotated attributes would differ between
replicas, and is undone (docs/appendix/design/plain-snapshots.md#changes-by-prepare).

A changed order stays if an attribute without an annotation may hold positions. As for changed values, an unchanged
program then warns, and an edited one is refused.

A copy in place of a value that two replicated objects share goes unnoticed until a command makes the replicas differ.

Predicting the changes was rejected. Patterns in the bytecode miss aliases and other functions, and trial calls repeat
side effects.
"""

import sys
from collections.abc import Collection, Mapping, Set
from itertools import pairwise

from ...errors import SnapshotFailed
from ..declaring.metadata import saved_of
from ..declaring.replicated import Replicated, prepare
from ..snapshots.capture import Capture
from ..snapshots.headers import MARKER
from ..values.attributes import PART, state_of
from .corrections import PREFIX, decode_corrections
from .plain_values import PlainValues
from .undo import Undo


def prepare_restored(name: str, replica: Replicated, stored: Set[str], uncompared: Set[str] | None) -> None:
    """Call `prepare()` of an object that has just got its state.

    stored: the stored names of the attributes that the snapshot contains.
    uncompared: the attributes that the snapshot lists as differing between replicas, or None if it has no such list.
    """
    own, kind, original = saved_of(replica), type(replica), Undo(replica)
    prepare(replica)
    attributes = state_of(kind).attributes.values()
    if uncompared is not None:
        original.unset_fields(each.name for each in attributes if each.stored in stored)
    if not original.is_needed():
        return
    objects, prepared = {name: replica}, Undo(replica)

    def encoded(state: Undo, *, sort_sets: bool) -> tuple[list[bytes], Capture]:
        state.apply()
        capture = Capture(objects, PlainValues, sort_sets=sort_sets)
        return _parts(capture), capture

    if encoded(original, sort_sets=False)[0] == encoded(prepared, sort_sets=False)[0]:
        return
    # Equal sets may have different encodings, so compare again with sorted sets. That is slow, so it comes second.
    before, _ = encoded(original, sort_sets=True)
    after, capture = encoded(prepared, sort_sets=True)
    if before == after or not before:
        return
    touched = {attribute for attribute, _ in _by_attribute(before) ^ _by_attribute(after)} & stored
    changed, altered = _differences(objects, touched, before, after)
    # Keep the changes, because programs of earlier releases used `prepare()` to convert their data.
    if uncompared is None:
        own.uncompared, own.changed_by_prepare = changed, sorted(changed)
    elif not altered and _may_hold_positions(replica):
        own.changed_by_prepare = sorted(changed or touched)
        own.uncompared |= changed
    else:
        # Undo what `prepare()` did to the stored attributes, even to equal ones, because they may share objects.
        # The exception is an attribute that a snapshot cannot restore exactly, which needs the work of `prepare()`.
        exact = stored - {each for _, each in capture.lost}
        names = [each.name for each in attributes if each.stored in exact]
        original.apply(names)
        original.take_over(names, prepared)
        own.changed_by_prepare = sorted(altered)


def _may_hold_positions(replica: Replicated) -> bool:
    """Whether `prepare()` sets an unannotated attribute that may hold positions in the state's lists.

    Any attribute may, except for a number, a text, a logger or the like.
    """
    names = saved_of(replica).derived.difference(state_of(type(replica)).attributes)
    return any(
        callable(value)
        or (isinstance(value, Collection) and not isinstance(value, str | bytes))
        or type(value).__module__.partition(".")[0] not in sys.stdlib_module_names
        for value in map(vars(replica).get, names)
    )


def _parts(capture: Capture) -> list[bytes]:
    try:
        return list(capture.parts())
    except SnapshotFailed:  # The next checkpoint reports a state that cannot be saved.
        return []


def _by_attribute(parts: list[bytes]) -> set[tuple[str, object]]:
    """Return the contents of a snapshot as pairs of an attribute's stored name and a value or a correction.

    A correction records what decoding alone would not restore, for example that two references share one object.
    """
    found: set[tuple[str, object]] = set()
    for part in parts:
        if (name := PART.decode(part)[1]).startswith(PREFIX):
            found.update((each.path[1], repr(each)) for each in decode_corrections(name))
        else:
            found.add((name, part))
    return found


def _differences(
    objects: Mapping[str, Replicated], names: set[str], before: list[bytes], after: list[bytes]
) -> tuple[set[str], set[str]]:
    """Compare the named attributes in two snapshots.

    Returns those with different checksums, and those among them that differ in more than the order of lists.
    """
    before, after = _only(names, before), _only(names, after)
    try:
        changed = _differing(objects, before, after, is_ordered=True)
        return changed, changed & _differing(objects, before, after, is_ordered=False)
    except SnapshotFailed:  # A value no longer fits its annotation.
        return names, names


def _only(names: set[str], parts: list[bytes]) -> list[bytes]:
    """Select the snapshot parts of the attributes with these stored names, with any `MARKER` that precedes one."""
    return [
        part
        for part, following in pairwise([*parts, b""])
        if PART.decode(following if part == MARKER else part)[1] in names
    ]


def _differing(objects: Mapping[str, Replicated], *snapshots: list[bytes], is_ordered: bool) -> set[str]:
    """Return the stored names of the attributes whose checksums differ between two snapshots."""
    one, other = (Capture(objects, is_ordered=is_ordered).verify_all(parts).sums for parts in snapshots)
    return {str(path[1]) for path, sums in one.items() if sums != other.get(path)}
