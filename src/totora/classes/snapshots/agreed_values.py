"""Lets a replica read its rows and events with the types and defaults that the log has recorded.

Their bytes stay those of the log.
"""

from collections.abc import Mapping
from typing import cast

import msgspec

from ...schema.catalog import ObjectTypes
from ...schema.compatibility import SchemaComparison, Use
from ...schema.schema import Schema
from ...state.machine.steps import Steps, collect
from ..declaring.events import EncodedEvents, event_log_at, event_schema
from ..declaring.replicated import Replicated
from ..declaring.tables.attribute import RowAttribute
from ..declaring.tables.store import stores_of
from ..schema.reading import Reading
from ..store.changes import Agreed, Name, TypeAgreed
from ..transactions.group import Group
from ..values.attributes import Attribute, state_of


def read_as(replica: Replicated, stored: str, agreed: Agreed) -> Steps[None]:
    """Read one attribute with the type that the log has recorded for it, if the object's class has that attribute."""
    attribute = state_of(type(replica)).stored.get(stored)
    if attribute is None:
        return
    if isinstance(attribute, RowAttribute):
        yield from attribute.read_with(stores_of(replica)[attribute.name], reading_of(attribute, agreed))
    elif (log := event_log_at(replica, stored)) is not None and log.may_keep_encoded:
        log.keep_encoded(replica)
        cast(EncodedEvents, log.kept(replica)).reading = reading_of(attribute, agreed)


def values_of(attribute: Attribute, schema: Schema) -> Schema:
    """Return the type of one row or event, given the type of the whole attribute."""
    if isinstance(attribute, RowAttribute):
        return schema if attribute.keys is None else schema.parameter(1)
    return event_schema(schema)


def reading_of(attribute: Attribute, agreed: Agreed) -> Reading | None:
    """Return the `Reading` that fills missing fields with the defaults in the log, or None if no value needs that."""
    found = Reading(attribute.schema, values_of(attribute, attribute.schema), agreed.schema, agreed.common)
    return found if found.is_needed else None


def write_out(replica: Replicated, stored: str) -> Steps[None]:
    """Write the defaults of the log's type into the rows or events of an attribute, before that type is dropped.

    Otherwise the fields that they lack would get the defaults of this release, which may differ.
    """
    attribute = state_of(type(replica)).stored.get(stored)
    if isinstance(attribute, RowAttribute):
        yield from attribute.write_out(stores_of(replica)[attribute.name])
    elif (log := event_log_at(replica, stored)) is not None:
        events = log.kept(replica)
        if not log.may_keep_encoded:
            setattr(replica, log.attribute, (log.events(replica), log.history(replica)))
        elif isinstance(events, EncodedEvents) and events.reading is not None:
            rewritten = yield from collect(map(events.reading, events))
            events[:], events.reading = rewritten, None


def agree(group: Group, change: TypeAgreed) -> Steps[None]:
    """Take a type from the log. If it changes an indexed field, the indexes of that table are built again."""
    group.database.agree(change)
    if (replica := group.objects.get(change.owner)) is not None:
        yield from read_as(replica, change.attribute, change.agreed)


def end_agreement(group: Group) -> Steps[None]:
    """Drop all types that the log has recorded, after writing their defaults into the stored values.

    This node may execute the user's commands itself from now on, so the values may get other types.
    """
    for owner, stored in group.database.agreed:
        if owner in group.objects:
            yield from write_out(group.objects[owner], stored)
    group.database.reset()


def described(name: str, types: ObjectTypes, agreed: Mapping[Name, Agreed]) -> ObjectTypes:
    """Return the types with which a snapshot describes an object.

    Rows and events have the types that the log has recorded, unless this program lacks a part of them.

    types: those of the object in this program.
    """
    attributes = dict(types.attributes)
    for stored, own in types.attributes.items():
        found = agreed.get((name, stored))
        if found is not None and reads_all_of(own, found.schema):
            attributes[stored] = found.schema
    return msgspec.structs.replace(types, attributes=attributes)


def reads_all_of(own: Schema, other: Schema) -> bool:
    comparison = SchemaComparison(other, own, Use.STATE)
    return not (comparison.conflicts or comparison.dropped or comparison.lost)
