"""Notes the keys that a command has assigned or deleted without a change (docs/design/rules.md#unchanged-keys).

An undo must not reverse such a write only because a mistake had the same effect before.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import msgspec

from ...core.rules import Rule
from ..store.changes import Name, UnchangedKeys
from ..transactions.draft import Draft, Encoded


def unchanged_keys(name: Name, draft: Draft, changed: Encoded, rules: int) -> UnchangedKeys | None:
    """changed: the rows of the draft that the log gets. None: there is nothing to note."""
    if rules < Rule.UNCHANGED_KEYS:
        return None
    assigned = _encoded(draft.assigned_without_change(changed))
    deleted = _encoded(draft.missed or ())
    return UnchangedKeys(*name, assigned, deleted) if assigned or deleted else None


def _encoded(keys: Iterable[Any]) -> list[bytes]:
    found: list[bytes] = []
    for key in keys:
        # A command may try to delete a key that no row can have, such as an integer of more than 64 bits.
        with suppress(OverflowError, TypeError, ValueError):
            found.append(msgspec.msgpack.encode(key))
    return found
