"""The names by which effects refer to tables and other attributes."""

from __future__ import annotations

from ..classes.metadata import Group
from ..classes.tables.store import Store, stores_of
from ..values.attributes import state_of


def tables_of(group: Group) -> dict[tuple[str, str], Store]:
    """The stores of all objects, by the name of the object and the stored name of the attribute."""
    return {
        (name, state_of(type(replica)).attributes[attribute].stored): store
        for name, replica in group.objects.items()
        for attribute, store in stores_of(replica).items()
    }
