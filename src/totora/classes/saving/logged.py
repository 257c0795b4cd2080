"""Saves and restores the data whose objects and types the log has recorded in a `Catalog`.

That data is restored as bytes, whatever the release declares.
"""

from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

import msgspec

from ...errors import ConfigurationError
from ...raft.core.batch import Batch
from ...state.machine.steps import finish
from ..declaring.conversion import follow_conversion
from ..declaring.tables.attribute import RowAttribute
from ..program.program import Program
from ..program.release import Release
from ..program.usability import Usability
from ..program.views import show
from ..snapshots.headers import Headers, header_part
from ..snapshots.stored_types import catalog_of
from ..store.changes import CopyBegun
from ..store.database import Database
from ..values.attributes import read_part

_PREFIX: Final = "^"
"""The prefix of the header that marks a snapshot's schemas as those of the log, and not those of its writer."""

_TYPE_PARTS: Final = 3
"""The number of parts at the start of a snapshot that may describe its objects and types."""


def marker_part(owner: str, database: Database) -> bytes:
    return header_part(owner, _PREFIX, msgspec.json.encode(database.skipped, order="sorted").decode())


def read_catalog(database: Database, parts: Iterator[bytes]) -> Iterator[bytes]:
    """Reset a database, and give it the objects and types that a snapshot lists, if those came from the log.

    Returns all parts.
    """
    first = list(islice(parts, _TYPE_PARTS))
    database.reset()
    marker = read_part(first[1])[1] if len(first) > 1 else ""
    described = catalog_of(first[0]) if marker.startswith(_PREFIX) else None
    if described is not None:
        headers = Headers()
        list(headers.read(first, {}))
        database.catalog = described[0]
        database.agreed = headers.agreed
        database.skipped = msgspec.json.decode(marker.removeprefix(_PREFIX), type=dict[str, int])
        database.tables.clear()
        database.equal_rows.replace({})
    return chain(first, parts)


def usability_in(release: Release, parts: Iterator[bytes], batches: Iterable[Batch]) -> Usability:
    """Find out whether a release can use the types at the end of a log, without restoring the snapshot's values."""
    database = Database({})
    parts = read_catalog(database, parts)
    for name in database.agreed:
        database.create(name)
    if database.catalog is None:
        # The snapshot has no catalog, which lists the program's objects and types, but a later entry may add one.
        # That catalog uses the types from when the leader began to copy its rows into the log (`CopyBegun`).
        # If that was before the snapshot, those types are in the snapshot's headers.
        headers = Headers()
        list(headers.read(islice(parts, _TYPE_PARTS), {}))
        if any(each.required for each in headers.agreed.values()):
            database.agreed = headers.agreed
            finish(database.change(CopyBegun()))
    return Usability(release, database).after(batches)


def restore_values(program: Program, parts: Iterable[bytes]) -> Iterator[bytes]:
    """Put the rows and events into the database, after `read_catalog`. Yields the parts of the ready-made objects."""
    database = program.database
    _empty(program)
    for part in parts:
        owner, stored, value = read_part(part)
        if (owner, stored) in database.agreed:
            try:
                database.load((owner, stored), value)
            except ValueError as error:
                raise ConfigurationError(
                    f"{owner}.{stored} cannot be read from the snapshot: {error}"
                ) from error
        elif stored.isidentifier() or _is_live(program, owner):
            # A part whose attribute name is no identifier is a header of the snapshot.
            yield part
    for name in database.agreed:
        database.changed(name)
    finish(show(program, program.release.places))
    for _, attribute, view, _ in program.release.places.values():
        if isinstance(attribute, RowAttribute) and view is not None:
            finish(attribute.end_restore(view))


def _empty(program: Program) -> None:
    """Reset the transactional objects, and create an empty table or stream for each attribute that the log lists."""
    for store in program.stores.values():
        store.end_set_up()
    for replica in program.objects.values():
        if replica.__totora_transactional__:
            replica.forget()
            # Once the log lists the program's objects and types, each conversion of a plain class to a transactional
            # one is in force. So the tables need no longer act as dictionaries.
            follow_conversion(replica, replica.__totora_converted__)
    for store in program.stores.values():
        # Drop the indexes, because building them after the restore is faster than updating them for each row.
        store.rows.derived = None
    for name in program.database.agreed:
        program.database.create(name)


def _is_live(program: Program, owner: str) -> bool:
    """Whether this program has the object, and keeps its state as live values instead of rows."""
    return owner in program.objects and not program.objects[owner].__totora_transactional__
