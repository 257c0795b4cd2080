"""What replicated objects declare about their stored data, for the comparison of two releases (`schema.declarations`)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from ...core.version_numbers import program_of
from ...schema.declarations import Declarations, Fact, facts_of
from ..classes.metadata import is_ready_made, lifetime_of, value_types_of
from ..classes.migrations import migrations_of, table_of
from ..classes.replicated import Replicated
from ..values.attributes import state_of


def declarations_of(objects: Mapping[str, Replicated]) -> Declarations:
    return Declarations.of(fact for name, each in objects.items() for fact in _facts_of(name, each))


def _facts_of(name: str, replica: Replicated) -> Iterator[Fact]:
    kind, own = type(replica), lifetime_of(replica)
    since = program_of(own.since)
    marks = {"added": since, "removed": own.removed, "converted": replica.__totora_converted__}
    yield from (Fact(version, (name, what)) for what, version in marks.items() if version > 1)
    for method, version in migrations_of(kind, since).items():
        yield Fact(version, (name, "migration", method, table_of(getattr(kind, method))))
    if (values := value_types_of(replica).stored) is not None:
        yield from facts_of(values.schema, (name,))
    if not is_ready_made(kind):
        yield Fact(1, (name, replica.__totora_transactional__))
        for attribute in state_of(kind).attributes.values():
            yield Fact(1, (name, attribute.stored, attribute.public))
            yield from facts_of(attribute.schema, (name, attribute.stored))
        for stored, version in replica.__totora_changes__.removed.items():
            yield Fact(version, (name, "removed", stored))
