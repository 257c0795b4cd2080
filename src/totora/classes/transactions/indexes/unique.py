"""Refuses new duplicates in unique indexes, and finds existing ones.

A duplicate is new if a row has got values that it did not have before, and another row has them afterwards too.
"""

import reprlib
from collections.abc import Callable, Collection, Iterator
from itertools import groupby
from typing import Any

from ....errors import NotUnique
from ...store.containers.rows import Rows
from ..draft import Draft, Encoded
from .definitions import Definition
from .entries import entries_of, index_in
from .ordering import END


def not_unique(index: Definition, one: Any, other: Any) -> NotUnique:
    """Build the error for two rows, given by their keys, that have the same values in an index."""
    keys = " and ".join(map(_KEYS.repr, (one, other)))
    return NotUnique(index.label, f"the rows {keys} have the same {' and '.join(index.fields)}")


_KEYS = reprlib.Repr()
_KEYS.maxstring = _KEYS.maxother = 100


def require_unique(before: Rows, draft: Draft, encoded: Encoded, waiting: Collection[str] = ()) -> None:
    """Check that committing a transaction's rows would add no duplicate to a unique index, or raise NotUnique.

    before: the rows with which the transaction began.
    waiting: the fields that cannot be stored yet. All rows have their default, so their indexes are not checked.
    """
    if before.derived is None:
        return
    definitions = entries_of(before).definitions
    if not definitions.unique:
        return
    old: dict[Any, Any] = {}
    new: dict[Any, Any] = {}
    for key, row in encoded:
        former = before.get(key)
        if former != row:
            old[key] = definitions.fields_in(former)
            new[key] = definitions.fields_in(row)
    if not new:
        return
    for index in definitions.unique:
        if waiting and any(each in waiting for each in index.fields):
            continue
        heads = {key: _head(index, fields) for key, fields in new.items()}
        claimed: dict[bytes, Any] = {}
        for key, head in heads.items():
            # An existing duplicate does not fail the command.
            if head is None or head == _head(index, old[key]):
                continue
            if head in claimed:
                raise not_unique(index, claimed[head], key)
            claimed[head] = key
            for _, other in index_in(before, index).items(head, head + END):
                # The same transaction may have changed or deleted the row that had these values.
                keeps_values = heads[other] == head if other in heads else draft.has(other)
                if keeps_values:
                    raise not_unique(index, other, key)


def _head(index: Definition, fields: Any) -> bytes | None:
    return None if fields is None else index.unique_head(fields)


def require_no_new_duplicates(before: Rows, after: Rows) -> None:
    """Check that `after` has no duplicate in a unique index that `before` did not have, or raise NotUnique.

    Unlike `require_unique`, this reads the whole index, so the two versions of the table may differ in all rows.
    """
    for index, head, keys in duplicates_in(after):
        former = {key for _, key in index_in(before, index).items(head, head + END)}
        for key in keys:
            if key not in former:
                raise not_unique(index, keys[key == keys[0]], key)


def duplicates_in(rows: Rows) -> Iterator[tuple[Definition, bytes, list[Any]]]:
    """Yield each group of duplicates in a unique index: the index, the packed fields, and the keys of the rows."""
    if rows.derived is None:
        return
    definitions = entries_of(rows).definitions
    head_of = _head_finder(definitions.pack_key)
    for index in definitions.unique:
        for head, group in groupby(index_in(rows, index).items(b"", END), head_of):
            keys = [key for _, key in group]
            if len(keys) > 1 and _head(index, definitions.fields_in(rows.get(keys[0]))) is not None:
                yield index, head, keys


def _head_finder(pack_key: Callable[[Any], bytes]) -> Callable[[tuple[bytes, Any]], bytes]:
    return lambda item: item[0][: -len(pack_key(item[1]))]


def problems_in(label: str, rows: Rows) -> Iterator[str]:
    """Yield a message for each unique index of a table that has duplicates, and one if rows cannot be indexed."""
    if rows.derived is None:
        return
    first: dict[Definition, NotUnique] = {}
    counts: dict[Definition, int] = {}
    for index, _, keys in duplicates_in(rows):
        if index not in first:
            first[index] = not_unique(index, *keys[:2])
        counts[index] = counts.get(index, 0) + len(keys)
    for index, error in first.items():
        yield (
            f"{error}. In all, {counts[index]:,} rows are duplicates there, and one() raises NotUnique for them: change or "
            "delete them with a command or a @migration"
        )
    if count := entries_of(rows).unreadable:
        yield f"{label}: {unreadable_rows(count)}"


def unreadable_rows(count: int) -> str:
    return (
        f"this release cannot read the indexed fields of {count:,} of the rows: run the release that has stored them, or "
        "replace or delete them by their keys"
    )
