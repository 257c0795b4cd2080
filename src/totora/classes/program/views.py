"""Lets the objects of a release read the database, once the log decides which attributes and types are stored.

Nothing here changes stored bytes.
"""

from collections.abc import Iterable

from ...state.machine.steps import Steps
from ..declaring.metadata import waiters_of
from ..declaring.tables.attribute import RowAttribute
from ..snapshots.agreed_values import agree, end_agreement, read_as
from ..store.changes import CatalogAgreed, CatalogChange, Name, NameChange, TypeAgreed
from .program import Program


def apply_change(program: Program, change: CatalogChange) -> Steps[None]:
    database, before = program.database, program.database.catalog
    for store in program.stores.values():
        store.end_set_up()
    if isinstance(change, TypeAgreed) and database.catalog is None:
        yield from agree(program.group, change)
    elif isinstance(change, CatalogAgreed) and not change.catalog:
        yield from end_catalog(program)
    else:
        names = list(database.agreed) if database.catalog is None else []
        yield from database.change(change)
        if database.catalog is not None:
            yield from show(
                program, [(change.owner, change.attribute)] if isinstance(change, NameChange) else names
            )
    if isinstance(change, CatalogAgreed):
        yield from program.kept.follow(before)
    yield from program.usability.follow(change)


def end_catalog(program: Program) -> Steps[None]:
    """Drop the log's list of objects and types, because every node will execute commands itself from now on.

    Only the data that this release's objects hold remains (`end_agreement`). Raises ConfigurationError if they do not
    declare all stored data.
    """
    program.usability.require_held()
    yield from end_agreement(program.group)


def show(program: Program, names: Iterable[Name]) -> Steps[None]:
    """Update the attributes of the objects after these names have got other types or values in the database.

    An attribute that is not stored shows the initial value of this release.
    """
    database = program.database
    for name in filter(program.release.places.__contains__, names):
        replica, attribute, store, log = place = program.release.places[name]
        if (agreed := database.agreed.get(name)) is not None and place.has_form_of(agreed):
            if log is not None and name in database.streams:
                log.share(replica, database.streams[name])
            yield from read_as(replica, name[1], agreed)
        elif log is not None:
            setattr(replica, attribute.name, attribute.begin())
        elif agreed is None and store is not None and isinstance(attribute, RowAttribute):
            attribute.reset(store, store.first_rows)
        if store is not None:
            store.forget_checksums()
        waiters_of(replica).wake()
