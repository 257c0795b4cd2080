"""What replicated objects declare about their stored data, for the comparison of two releases (`schema.declarations`)."""

from collections.abc import Iterator

from ...schema.declarations import Declarations, Fact, facts_of
from ...version_numbers import program_of
from ..declaring.metadata import is_ready_made, lifetime_of, value_types_of
from ..declaring.migrations import first_name_of, migrations_of, table_of
from ..declaring.replicated import Replicated
from ..values.attributes import state_of
from .release import Release


def declarations_of(release: Release) -> Declarations:
    facts = [fact for name, each in release.objects.items() for fact in _facts_of(name, each)]
    facts += (Fact(version, (name, "withdrawn")) for name, version in release.catalog.withdrawn.items())
    return Declarations.of((*facts, *_added_defaults(release)))


def _added_defaults(release: Release) -> Iterator[Fact]:
    """Yield a fact for the default of each field that a later version has added to a command.

    Calls leave out such a field if it has its default, so all members need the same one. Its bytes are sorted, because
    a set may be encoded in any order.
    """
    for name, command in release.catalog.commands.items():
        for field in (each for record in command.schema.records for each in record.fields if each.since > 1):
            yield Fact(field.since, (name, field.name, sorted(field.default or b"")))


def _facts_of(name: str, replica: Replicated) -> Iterator[Fact]:
    kind, own = type(replica), lifetime_of(replica)
    since = program_of(own.since)
    marks = {"added": since, "removed": own.removed, "converted": replica.__totora_converted__}
    yield from (Fact(version, (name, what)) for what, version in marks.items() if version > 1)
    for method, version in migrations_of(kind, since).items():
        yield Fact(version, (name, "migration", first_name_of(kind, method), table_of(getattr(kind, method))))
    if (values := value_types_of(replica).stored) is not None:
        yield from facts_of(values.schema, (name,))
    if not is_ready_made(kind):
        yield Fact(1, (name, replica.__totora_transactional__))
        for attribute in state_of(kind).attributes.values():
            yield Fact(1, (name, attribute.stored, attribute.public))
            yield from facts_of(attribute.schema, (name, attribute.stored))
        for stored, version in replica.__totora_changes__.removed.items():
            yield Fact(version, (name, "removed", stored))
