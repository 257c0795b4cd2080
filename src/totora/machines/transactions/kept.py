"""`KeptRecords`: finds a command that changes a record of an earlier call, for example one from a cache.

Such a record is only a copy, so the change would be lost. Records are ordinary objects that report no change. But their
reference counts show which of them the program still has, and usually there is none.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from gc import get_referents
from itertools import compress, islice
from sys import getrefcount
from typing import Final, TypeAlias

from ...errors import ConfigurationError
from .draft import SCAN_KEPT_MAX, Draft, RowStore

KEPT_MAX: Final = 256
KEPT_BYTES_MAX: Final = 1 << 20
"""Only the latest values up to these limits are watched, because each command encodes them twice."""

_IN_ONE_PLACE: Final = max(map(getrefcount, [object()])) + 1
"""The count of a value that only its parent and the list of `_held` refer to."""

Watched: TypeAlias = dict[int, tuple[RowStore, object, bytes | None]]
"""Values with their table and their content, by their `id`."""


class KeptRecords:
    """values: the records, and parts of records, that something referred to when their call ended. Any thread may add some."""

    def __init__(self) -> None:
        self.values: Final[deque[tuple[RowStore, object]]] = deque(maxlen=KEPT_MAX)

    def add(self, drafts: Iterable[Draft]) -> None:
        """The call with these drafts has ended."""
        for draft in drafts:
            if draft.store.codec.may_change:
                for value in _held(draft.store, list(islice(reversed(draft.values.values()), SCAN_KEPT_MAX)))[
                    :KEPT_MAX
                ]:
                    self.values.append((draft.store, value))

    def watch(self) -> Watched:
        """A command begins. Forget the values that the program has dropped, and return the others."""
        watched: Watched = {}
        size_bytes = 0
        with suppress(IndexError):
            for _ in range(KEPT_MAX):
                entry = self.values.pop()
                for value in _held(store := entry[0], [entry[1]]):
                    if size_bytes < KEPT_BYTES_MAX and len(watched) < KEPT_MAX:
                        watched[id(value)] = store, value, (content := store.codec.content_of(value))
                        size_bytes += len(content or b"")
        self.values.extendleft(each[:2] for each in watched.values())
        return watched


def require_unchanged(watched: Watched, drafts: Iterable[Draft]) -> None:
    """Raises ConfigurationError if the command with these drafts has changed one of the values, and does not store it."""
    changed = {
        key: store for key, (store, value, was) in watched.items() if store.codec.content_of(value) != was
    }
    for draft in drafts if changed else ():
        codec = draft.store.codec
        for value in filter(codec.content_of, draft.written.values()):
            for stored in codec.mutable_objects(value):
                changed.pop(id(stored), None)
    for store in changed.values():
        raise ConfigurationError(
            f"a value of {store.label} was kept from an earlier call, so its change would be lost: keep its key "
            "instead, and read the row again in each command"
        )


def _held(store: RowStore, values: list[object]) -> list[object]:
    """The values, and those inside them, that have a further reference. A cycle has one, so the search ends there."""
    found: list[object] = []
    may_change = store.codec.changing.__contains__
    while values := list(compress(values, map(may_change, map(type, values)))):
        counts = list(map(getrefcount, values))
        if max(counts) > _IN_ONE_PLACE:
            found += compress(values, map(_IN_ONE_PLACE.__lt__, counts))
            values = list(compress(values, map(_IN_ONE_PLACE.__ge__, counts)))
        values = get_referents(*values)
    return found
