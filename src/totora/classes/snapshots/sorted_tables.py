"""`SortedTables`: the tables whose parts are in the order of their keys in a snapshot."""

from collections.abc import Mapping
from typing import Final

from ...schema.schema import Compound, Kind, Schema
from ..declaring.replicated import Replicated
from ..declaring.tables.attribute import RowAttribute
from ..store.changes import Name
from ..store.equal_rows import ALL
from .headers import Headers
from .stored_types import catalog_of
from .table_sums import tables_in


class SortedTables:
    """Finds the tables that a snapshot has in the order of their keys, from the headers before all attributes.

    A plain class saves a dictionary in another order. So does a table until the version that converts its class is in force,
    unless its rows are equal on all replicas.

    found: the sorted tables that are known so far, and whose keys have the same type in this program.
    """

    def __init__(self, objects: Mapping[str, Replicated]) -> None:
        self._objects: Final = objects
        self._with_same_keys: Final[dict[Name, RowAttribute]] = {}
        self.found: Final[dict[Name, RowAttribute]] = {}

    def note(self, part: bytes) -> None:
        if (described := catalog_of(part)) is not None:
            catalog, version = described
            for name, attribute, _ in tables_in(self._objects):
                types = catalog.objects.get(name)
                if types is None or not types.is_transactional:
                    continue
                saved = types.attributes.get(attribute.stored)
                if saved is not None and _key_type(saved) == _key_type(attribute.schema):
                    self._with_same_keys[name, attribute.stored] = attribute
            if catalog.version <= max(version, 1):
                self.found.update(self._with_same_keys)
        list((headers := Headers()).read([part], self._objects))
        self.found.update(each for each in self._with_same_keys.items() if headers.equal.get(each[0]) == ALL)


def _key_type(schema: Schema) -> Kind | None:
    kind = schema.kind
    return kind.of[0] if isinstance(kind, Compound) and kind.kind == "dict" else None
