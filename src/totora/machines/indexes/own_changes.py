"""`OwnChanges`: the entries as one command sees them, with the records that it has assigned, deleted or changed in place."""

from __future__ import annotations

from itertools import compress
from operator import ne
from typing import Any, Final

from ..containers.rows import Rows
from ..drafts.draft import Draft
from ..running import running_here
from .definitions import Definition
from .entries import entries_of, index_in

COMPARISONS_WARNED: Final = 2_000_000
"""A command gets a warning when its reads of indexes have compared this many records, as 2,000 lookups do."""


def index_for_command(draft: Draft, index: Definition) -> Rows:
    """The entries of an index with the changes so far. Raises TypeError if an indexed field has a value of another type."""
    if draft.observer is None:
        if not (draft.values or draft.noted_keys()):
            return index_in(draft.rows, index)
        draft.observer = OwnChanges(draft)
    own = draft.observer
    assert isinstance(own, OwnChanges), "only indexes observe drafts"
    return own.follow(draft, index)


class OwnChanges:
    """Uses the stored entries until a record differs from its row. Then it changes a copy of them, which is never committed.

    Nothing reports a change in place. So each read compares the fields of all mutable records that the command has.

    touched: the keys that the draft has read, assigned or deleted since the last read of an index.
    """

    def __init__(self, draft: Draft) -> None:
        self.touched: Final[list[Any]] = [*draft.noted_keys(), *draft.values]
        self._definitions: Final = entries_of(draft.rows).definitions
        self._copy: Rows | None = None
        """Its rows stay as they are, while its entries follow the command."""
        self._heads: Final[dict[Any, list[bytes]]] = {}
        """Those of each key whose entries differ from its row there. Empty: it has none."""
        self._records: Final[dict[Any, Any]] = {}
        self._values: Final[dict[Any, object]] = {}
        """The mutable records, and their indexed fields at the last read, in the same order."""
        self._comparisons = 0

    def follow(self, draft: Draft, index: Definition) -> Rows:
        touched, records = self.touched, self._records
        if records:
            now = map(self._definitions.values_of, records.values())
            touched.extend(compress(records, map(ne, now, self._values.values())))
            self._count(len(records), index)
        while touched:  # A key stays there if its record is refused, because the command may catch the error.
            self._update(draft, touched[-1])
            touched.pop()
        return index_in(self._copy or draft.rows, index)

    def _count(self, comparisons: int, index: Definition) -> None:
        before = self._comparisons
        self._comparisons += comparisons
        if before < COMPARISONS_WARNED <= self._comparisons and (running := running_here()) is not None:
            running.many_lookups(index.label)

    def _update(self, draft: Draft, key: Any) -> None:
        record = draft.values.get(key)
        new = self._heads_of(draft, key, record) if key in draft.values else []
        if (old := self._heads.get(key)) is None:
            fields = self._definitions.fields_in((self._copy or draft.rows).get(key))
            old = [] if fields is None else [index.head(fields) for index in self._definitions.all]
        if old != new:
            self._move(draft, key, old, new)
        if type(record) in draft.store.codec.mutable:
            self._records[key], self._values[key] = record, self._definitions.values_of(record)
        elif key in self._records:
            del self._records[key], self._values[key]

    def _heads_of(self, draft: Draft, key: Any, record: object) -> list[bytes]:
        try:
            return [
                b"".join([index.packed(at, getattr(record, name)) for at, name in enumerate(index.fields)])
                for index in self._definitions.all
            ]
        except (TypeError, AttributeError) as error:
            raise TypeError(f"{draft.store.name_of(key)} does not fit its indexes: {error}") from None

    def _move(self, draft: Draft, key: Any, old: list[bytes], new: list[bytes]) -> None:
        self._copy = self._copy or Rows(draft.rows)
        tail = self._definitions.pack_key(key)
        for at, entries in enumerate(entries_of(self._copy).of(self._copy)):
            if old[at : at + 1] != new[at : at + 1]:
                if old:
                    entries.remove(old[at] + tail)
                if new:
                    entries.put(new[at] + tail, key)
        self._heads[key] = new
