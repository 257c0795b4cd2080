"""Lets a replica read its rows and events as their agreed types say. Their bytes stay those of the log."""

from __future__ import annotations

from ...schema.reading import Reading
from ...schema.schema import Schema
from ..changes import Agreed
from ..encoding.state import state_of
from ..events import EncodedEvents, event_log_at, event_schema
from ..replicated import Replicated
from ..tables.attribute import RowAttribute
from ..tables.store import stores_of


def read_as(replica: Replicated, stored: str, agreed: Agreed) -> None:
    """Use this agreed type for one attribute, if the class of the object has it."""
    attribute = state_of(type(replica)).stored.get(stored)
    if attribute is None:
        return
    own = attribute.schema

    def reading(values: Schema) -> Reading | None:
        found = Reading(own, values, agreed.schema, agreed.common, agreed.writers)
        return found if found.is_needed else None

    if isinstance(attribute, RowAttribute):
        values = own if attribute.keys is None else own.parameter(1)
        attribute.read_with(stores_of(replica)[attribute.name], reading(values))
    elif (log := event_log_at(replica, stored)) is not None:
        log.keep_encoded(replica)
        if isinstance(events := log.kept(replica), EncodedEvents):
            events.reading = reading(event_schema(own))


def write_out(replica: Replicated, stored: str) -> None:
    """The attribute has no agreed type any more. So its bytes get the meaning that this type has given them."""
    attribute = state_of(type(replica)).stored.get(stored)
    if isinstance(attribute, RowAttribute):
        store = stores_of(replica)[attribute.name]
        if (reading := store.codec.reading) is not None:
            attribute.read_with(store, None)
            for keys, rows in store.rows.copy().spans():
                for key, row in zip(keys, rows, strict=True):
                    store.rows.put(key, reading(row))
    elif (log := event_log_at(replica, stored)) is not None:
        events = log.kept(replica)
        if isinstance(events, EncodedEvents) and events.reading is not None:
            events[:], events.reading = map(events.reading, events), None
