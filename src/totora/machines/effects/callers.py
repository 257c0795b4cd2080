"""What the leader checks before it commits a command whose caller has another release (docs/design/calls.md)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from itertools import zip_longest

from ...errors import InvalidRequest
from ...schema.interface import CallMatch
from ...schema.matching import FieldUse, Mismatch, UsedFields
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
    """Raises CallerRefused if a row, or all rows together, lose a value that the caller lacks and gain a record without one."""
    total, all_displaced = Counter[FieldUse](), dict[FieldUse, str]()
    for draft, rows in encoded:
        used = UsedFields(draft.store.codec.schema, lacked)
        if not used.is_needed or (table := before.get(draft.store.table)) is None:
            continue
        removed = (key for keys, _ in table.spans() for key in keys) if draft.is_cleared else draft.removed
        for key, row in (dict.fromkeys(removed, b"") | dict(rows)).items():
            if (stored := table.get(key) or b"") == row:
                continue
            former, now = used.find(stored), used.find(row)
            (change := Counter(now)).subtract(former)
            total.update(change)
            # A value that has only changed in its place was set by the command, which knows the field.
            pairs = zip_longest(former, now, fillvalue=FieldUse("", b""))
            if any(old.value and not (new.value and new.field == old.field) for old, new in pairs):
                displaced = dict.fromkeys(former, draft.store.name_of(key))
                _require_not_replaced(displaced, change)
                all_displaced |= displaced
    _require_not_replaced(all_displaced, total)


def _require_not_replaced(places: dict[FieldUse, str], change: Counter[FieldUse]) -> None:
    gained = {each.field for each in +change if not each.value}
    for each, place in places.items():
        if each.value and change[each] < 0 and each.field in gained:
            raise CallerRefused(reset_text(each.field, place))


def reset_text(field: str, place: str) -> str:
    return f"the call had no effect, because it could reset {field} in {place}: call it from a release that has this field"
