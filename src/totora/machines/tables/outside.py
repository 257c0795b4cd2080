"""How a program uses the state outside of any call: before an object is in use, or in a unit test."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from ...errors import ConfigurationError
from ..drafts.draft import Draft, RowStore

WATCHED_MAX: Final = 64
"""So many of the latest copies of an attribute are watched. Each call of the object encodes them again."""


class OutsideDraft(Draft):
    """Reads the stored rows, which a call may change at any time, also during a loop."""

    __slots__ = ()

    def keys(self, start: Any, stop: Any, *, reverse: bool) -> Iterator[Any]:
        store = self.store
        for keys, _ in store.rows.copy().spans(start, stop, reverse=reverse):
            for key in keys:
                if store.rows.get(key) is not None:
                    count = store.rows.count
                    yield key
                    if store.rows.count > count:
                        raise self.added_in_loop()


class Copies:
    """The values that were read before the object is in use. A change in place, as in `ledger.admins.append("root")`, is refused.

    Storing it would give a program of release 0.4.0 another first state, and so its log another effect.
    """

    def __init__(self) -> None:
        self._watched: Final[dict[Any, tuple[Any, bytes | None, bytes | None]]] = {}
        """The copy, its content and its row when it was read, by key."""

    def add(self, store: RowStore, key: Any, value: Any) -> None:
        """A copy is handed out. Raises ConfigurationError if an earlier one has changed."""
        if not store.codec.may_change:
            return
        if key in self._watched or len(self._watched) >= WATCHED_MAX:
            former = key if key in self._watched else next(iter(self._watched))
            self._check(store, former)
            del self._watched[former]
        self._watched[key] = value, store.codec.content_of(value), store.rows.get(key)

    def assigned(self, value: Any) -> None:
        """This value is stored, so its changes are not lost."""
        for key in [key for key, each in self._watched.items() if each[0] is value]:
            del self._watched[key]

    def require_unchanged(self, store: RowStore) -> None:
        for key in list(self._watched):
            self._check(store, key)

    def _check(self, store: RowStore, key: Any) -> None:
        """A copy of a row that was replaced since is an ordinary value."""
        value, content, row = self._watched[key]
        if store.rows.get(key) is row and store.codec.content_of(value) != content:
            del self._watched[key]
            raise ConfigurationError(
                f"a copy of {store.name_of(key)} was changed outside of a command, which has no effect: assign the "
                "changed value, or remove that statement if a cluster has run this program already"
            )
