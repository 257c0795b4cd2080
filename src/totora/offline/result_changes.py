"""Describes, for `check_upgrade`, how a release changes the results and the snapshot of a machine with `apply`.

The data has only fingerprints of the former result type. So a new field is found by trying which one must be left out
to get such a fingerprint.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import zip_longest
from typing import Any, Final

import msgspec

from ..state.apply.checksum_entries import ChecksumEntry, checksum_named, differing_names
from ..state.machine.checksums import fingerprints_before_additions, hides_fields
from ..state.machine.result_members import HIDDEN_FIELDS, NEW_STRUCT
from ..state.machine.signature import Signature

PLACE_CHARACTERS_MAX: Final = 200

_REMEDY: Final = f"To keep the comparison, leave the results of old commands as they were, and {NEW_STRUCT}"


def uncompared_results(
    signature: Signature,
    former_members: Collection[int],
    last_entry: ChecksumEntry | None,
    *,
    is_edited: bool,
) -> Iterator[str]:
    """Yield a warning if nodes cannot compare all results of this release with those of the former one.

    former_members: the fingerprints of the members of the former result type. Data of totora 0.19.0 has none.
    last_entry: the last checksum entry of the data that has results, if there is one.
    is_edited: the data may be that of another program.
    """
    why = _changed_types(signature, former_members, last_entry)
    is_stored_edit = is_edited and signature.is_stored and signature.declared is not None
    if why is None and is_stored_edit and hides_fields(signature.result_of(None)):
        why = f"{HIDDEN_FIELDS}. To compare them, return structs"
    if why is not None:
        yield f"nodes cannot compare all results with those of the former release, and may miss an unmarked edit, because {why}"


def _changed_types(
    signature: Signature, former_members: Collection[int], entry: ChecksumEntry | None
) -> str | None:
    members = signature.result_members
    if former_members and members:
        # A member that the release only adds is harmless, because no old command returns it.
        if not (lost := set(former_members) - {each.fingerprint for each in members}):
            return None
        added = [each for each in members if each.fingerprint not in former_members]
        now = f", and has {' | '.join(each.name for each in added)} instead" if added else ""
        return (
            _new_fields([each.hint for each in added], lost)
            or f"the result type of apply lacks a member that it had{now}. {_REMEDY}"
        )
    if entry is None or not (commands := differing_names(signature.result_types, entry.result_types)):
        return None
    if not members:
        # The digests are all 0 if only the leader executes the commands, so that there is nothing to compare.
        return f"the result type of {', '.join(commands)} has changed" if any(entry.digests) else None
    return _new_fields([signature.result_of(None)], {checksum_named(entry.result_types, "apply")}) or (
        "the result type of apply has changed, and totora 0.19.0, which wrote the data, does not log which types it has "
        "returned. To keep the comparison, upgrade totora first, with your unchanged program"
    )


def _new_fields(hints: Sequence[Any], former: Collection[int | None]) -> str | None:
    """Name the fields without which these types have one of the former fingerprints, or return None."""
    found = {
        place
        for hint in hints
        for places, fingerprint in fingerprints_before_additions(hint)
        if fingerprint in former
        for place in places
    }
    if not found:
        return None
    return f"the result of apply has the new field{'s' if len(found) > 1 else ''} {', '.join(sorted(found))}. {_REMEDY}"


def changed_snapshot(saved: Iterable[bytes], present: Iterable[bytes]) -> str | None:
    """Say where the snapshot of a restored machine differs from the saved one, or return None if they are equal."""
    for number, (before, now) in enumerate(zip_longest(saved, present), 1):
        if before is None or now is None:
            return f"it has {'more' if before is None else 'fewer'} parts"
        if bytes(before) != bytes(now):
            return f"in part {number:,}{_changed_value(bytes(before), bytes(now))[:PLACE_CHARACTERS_MAX]}"
    return None


def _changed_value(before: bytes, now: bytes) -> str:
    """Continue a sentence with the place of a difference, if both parts are JSON or MessagePack."""
    for decode in msgspec.json.decode, msgspec.msgpack.decode:
        with suppress(ValueError, TypeError, RecursionError):
            place = _first_place(decode(before), decode(now), "$")
            return "" if place is None else f", {place}"
    return ""


def _first_place(before: Any, now: Any, path: str) -> str | None:
    """Describe the first difference of two decoded values. It shows no value, because the data may be confidential."""
    inner: Iterable[tuple[Any, Any, str]]
    if isinstance(before, dict) and isinstance(now, dict):
        for key in *now, *before:
            if key not in before or key not in now:
                return f"{path}.{key} is {'new' if key in now else 'missing'}"
        inner = ((before[key], now[key], f"{path}.{key}") for key in before)
    elif isinstance(before, list) and isinstance(now, list):
        if len(before) != len(now):
            return f"{path} has {len(now):,} items instead of {len(before):,}"
        inner = ((each, now[at], f"{path}[{at}]") for at, each in enumerate(before))
    else:
        return None if before == now else f"{path} has another value"
    return next(filter(None, (_first_place(*each) for each in inner)), None)
