"""Finds what an export leaves out, because the node's release does not declare all of the stored data."""

from collections.abc import Callable, Sequence

from ....schema.catalog import VALUES
from ....schema.matching import reads
from ....schema.models import encode
from ....schema.schema import Schema
from ...store.changes import Name
from ...store.database import Database
from .sources import Source


def _stored_types(database: Database) -> dict[Name, list[Schema]]:
    objects = database.catalog.objects if database.catalog else {}
    found = {(owner, VALUES): [each.schema for each in types.values] for owner, types in objects.items()}
    return found | {name: [each.schema] for name, each in database.agreed.items()}


def lacked_data(database: Database, lacked: Sequence[str]) -> dict[Name, list[str]]:
    """Find the stored data that this release of the program does not declare, by object and attribute.

    Each list has the names from `lacked` that apply: the whole object, the attribute, or else fields of its records.
    """
    found: dict[Name, list[str]] = {}
    for name, types in _stored_types(database).items():
        fields = {
            f"{one.label}.{field.name}" for each in types for one in each.records for field in one.fields
        }
        whole = [each for each in lacked if each in (name[0], ".".join(name))]
        if names := whole or [each for each in lacked if each in fields]:
            found[name] = names
    return found


def lacked_in_values(database: Database, source: Source, names: list[str]) -> Callable[[bytes], list[str]]:
    """Return a function that tells which fields the export of a value would lose.

    That function returns `names`, the fields that this release lacks, or nothing if the value has only defaults in
    them.
    """
    has_keys, own = source.attribute is not None and source.key_hint is not None, encode(source.schema)
    types = [encode(each.parameter(1) if has_keys else each) for each in _stored_types(database)[source.name]]
    return lambda value: [] if any(reads(each, own, value) for each in types) else names
