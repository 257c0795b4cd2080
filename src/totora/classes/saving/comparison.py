"""Compares a state that a replay has produced with the parts of a checkpoint."""

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import zip_longest
from zlib import crc32

from ...state.machine.checksums import STRICT
from ..declaring.replicated import Replicated
from ..snapshots.capture import Capture
from ..snapshots.headers import MARKER
from ..values.attributes import PART, state_of
from .footer import read_footer


def are_same(objects: Mapping[str, Replicated], one: Iterable[bytes], other: Iterable[bytes]) -> bool:
    """Whether two snapshots without footers have the same bytes, apart from the order of the members of sets.

    That order depends on the hash seed of the process, and a restore does not keep it either.
    """
    is_tree = False
    for mine, theirs in zip_longest(one, other):
        if mine is None or theirs is None:
            return False
        if mine != theirs and not _differ_in_sets(objects, mine, theirs, is_tree=is_tree):
            return False
        is_tree = mine == MARKER
    return True


def _differ_in_sets(objects: Mapping[str, Replicated], one: bytes, other: bytes, *, is_tree: bool) -> bool:
    if MARKER in (one, other) or len(one) != len(other):
        return False
    name, stored, _ = PART.decode(one)
    attribute = state_of(type(objects[name])).stored.get(stored)
    if attribute is None or not any(each.kind in (set, frozenset) for each in attribute.layout.within()):
        return False
    try:
        first, second = (Capture(objects).verify_all([MARKER] * is_tree + [part]) for part in (one, other))
    except MemoryError:
        raise
    except Exception:  # A default factory or a hash function may raise anything.
        return False
    # Equal checksums of the decoded values are not enough, because the user's decoding code could hide a difference.
    # So each byte value must also occur equally often in both parts, as it does if only the order of a set differs.
    is_compared = bool(first.all_checksums)
    return (
        is_compared
        and first.compared_checksums == second.compared_checksums
        and Counter(one) == Counter(other)
    )


def recorded_checksums(objects: Mapping[str, Replicated], parts: Iterable[bytes]) -> dict[str, int]:
    """Return the checksums of a snapshot that are known without decoding a value, with the name prefix `STRICT`.

    They are the checksums in its footer, and those of the calls of timers. Another program may have saved the state.
    """
    sums: dict[str, int] = {}
    part = None
    for part in parts:
        name, stored, _ = PART.decode(part) if part != MARKER else ("", "", None)
        if stored in getattr(objects.get(name), "__totora_strict__", ()):
            sums[f"{name}.{stored}"] = crc32(part, sums.get(f"{name}.{stored}", 0))
    if part is not None:
        sums = read_footer(part)[1] | sums
    return {STRICT + name: checksum for name, checksum in sums.items()}
