"""What the leader checks before it commits a command whose caller has another release (docs/design/calls.md)."""

from __future__ import annotations

from collections.abc import Collection
from itertools import zip_longest

from ...errors import InvalidRequest
from ...schema.interface import CallMatch
from ...schema.matching import Mismatch, UsedFields
from ...schema.models import encode
from ..store.database import Version
from ..transactions.draft import Draft, Encoded


class CallerRefused(InvalidRequest):
    """Another release could make the same call, so its idempotency key stays unused."""


def result_for(caller: CallMatch, result: object) -> bytes:
    """A result in the form of its caller. Raises CallerRefused."""
    try:
        return encode(result) if caller.result is None else caller.result(encode(result))
    except Mismatch as mismatch:
        raise CallerRefused(
            f"{caller.name} had no effect, because the release of its caller could not read the result: {mismatch}"
        ) from None


def require_kept(
    lacked: Collection[tuple[str, str]], before: Version, encoded: list[tuple[Draft, Encoded]]
) -> None:
    """Raises CallerRefused if a row would lose its value in one of the fields that the caller lacks."""
    for draft, rows in encoded:
        used = UsedFields(draft.store.codec.schema, lacked)
        if not used.is_needed or (table := before.get(draft.store.table)) is None:
            continue
        for key, row in rows:
            if (former := table.get(key)) is None or former == row:
                continue
            for field, now in zip_longest(used.find(former), used.find(row)):
                if field is not None and now != field:
                    raise CallerRefused(reset_text(field, draft.store.name_of(key)))


def reset_text(field: str, place: str) -> str:
    return f"the call had no effect, because it could reset {field} in {place}: call it from a release that has this field"
