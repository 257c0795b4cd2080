"""Gives restored tables the checksums of their values, so that the next checkpoint decodes only the rows that change.

They come from the footer of the snapshot if the rows are certain to have the values that its writer has decoded: the
type is the same, and decoding runs no code of the user. Otherwise they are computed.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress

from ...errors import SnapshotFailed
from ..declaring.replicated import Replicated
from ..declaring.tables.attribute import RowAttribute, row_attributes
from ..declaring.tables.store import Store, stores_of
from ..store.containers.rows import Rows
from ..store.equal_rows import ALL
from ..values.attributes import state_of
from ..values.checksums import are_of_layout, checksums_of
from ..values.hashed_keys import hashes_records
from .headers import extents_of
from .tables import TableCapture


def tables_in(objects: Mapping[str, Replicated]) -> Iterator[tuple[str, RowAttribute, Store]]:
    """Yield each table, with the name of its object."""
    for name, replica in objects.items():
        for attribute in row_attributes(state_of(type(replica)).attributes):
            if attribute.keys is not None:
                yield name, attribute, stores_of(replica)[attribute.name]


def adopt_checksums(
    objects: Mapping[str, Replicated], saved: Mapping[str, int], as_saved: Mapping[Store, Rows]
) -> None:
    """Give restored tables the checksums from the snapshot's footer (`saved`), where these are certain to hold.

    as_saved: the rows in that snapshot, of the tables that have the same type there.
    """
    for name, attribute, store in tables_in(objects):
        label, layout = f"{name}.{attribute.stored}", attribute.layout
        # Do not reuse the saved checksums if decoding runs code of the user, such as `__post_init__`.
        # That code may give other values in this process, and the saved checksums would hide the difference.
        runs_code = hashes_records(layout) or any(each.runs_code for each in layout.within())
        if store in as_saved and not runs_code:
            sums = checksums_of(label, saved)
            if are_of_layout(sums, label, layout):
                store.remember_checksums(as_saved[store], sums, store.codec)


def complete_checksums(objects: Mapping[str, Replicated]) -> None:
    """Compute the checksums of the tables that need them and have none. This decodes their rows."""
    extents = extents_of(objects)
    for name, attribute, store in tables_in(objects):
        if not store.has_checksums and extents.get((name, attribute.stored)) != ALL:
            with suppress(SnapshotFailed):  # The next checkpoint reports a state that cannot be saved.
                TableCapture(name, attribute, store, sort_sets=False).compare_all()
